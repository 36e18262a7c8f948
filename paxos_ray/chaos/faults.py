"""The faults. Each is a function that injects one and returns a description of what it did.

Before changing anything, a fault registers a callback that undoes the change. The island recovers
from all other effects on its own. A fault can raise `FaultSkipped` or any island or driver error.
"""

import os
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from signal import SIGCONT, SIGSTOP

from paxos_ray.chaos.accounts import HOSTS
from paxos_ray.chaos.errors import FaultRefused, FaultSkipped
from paxos_ray.chaos.ray_support import restart_deputy
from paxos_ray.chaos.schedule import Strike
from paxos_ray.chaos.target import SEATS, Target, end_throttle, kill, throttle
from paxos_ray.durable.status import HostStatus
from paxos_ray.island.status import CitizenStatus, IslandStatus
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import ClusterTooSmall, NotEnoughCitizens, Superseded, TimedOut

type Undo = Callable[..., object]
"""Registers a function and its arguments to be called when the fault ends."""

RPC = "RAY_testing_rpc_failure"
"""The environment variable that makes Ray drop some of its RPCs. Ray reads it at startup."""

_PUSH = "CoreWorkerService.grpc_client.PushTask"
_LOSE = '{"num_failures":-1,"req_failure_prob":1,"resp_failure_prob":1,"in_flight_failure_prob":0}'
RPC_EXAMPLE = f'{{"{_PUSH}":{_LOSE},"ray::rpc::{_PUSH}":{_LOSE}}}'
"""An example value for `RPC` that drops 1% of requests and 1% of replies."""

_SCALE_TIMEOUT_S = 20.0
_GIVE_UP_TIMEOUT_S = 90.0
_POLL_INTERVAL_S = 0.1


def kill_citizen(target: Target, strike: Strike, undo: Undo) -> str:
    """Kill a citizen's process."""
    citizen = target.victim(strike, target.status())
    target.on(citizen.node_id or "", kill, citizen.pid)
    return f"{_describe(citizen)} killed"


def freeze(target: Target, strike: Strike, undo: Undo) -> str:
    """Temporarily suspend the process of one citizen, or the processes of a majority."""
    status = target.status()
    victims = (
        target.majority_victims(strike, status)
        if strike.majority
        else [target.victim(strike, status)]
    )
    for citizen in victims:
        undo(_resume, target, citizen, kill, SIGCONT)  # even a call that times out may take effect
        target.on(citizen.node_id or "", kill, citizen.pid, SIGSTOP)
    return f"{', '.join(map(_describe, victims))} frozen"


def slow_down(target: Target, strike: Strike, undo: Undo) -> str:
    """Throttle a citizen's process so that it runs only one ninth of the time."""
    citizen = target.victim(strike, target.status())
    undo(_resume, target, citizen, end_throttle)
    target.on(citizen.node_id or "", throttle, citizen.pid)
    return f"{_describe(citizen)} slowed down"


def _resume(
    target: Target, victim: CitizenStatus | HostStatus, function: Callable[..., None], *more: object
) -> None:
    if target.is_alive(victim.node_id):  # its node may have died
        target.on(victim.node_id or "", function, victim.pid, *more)


def kill_coordinator(target: Target, strike: Strike, undo: Undo) -> str:
    """Kill the coordinator's or the deputy's process."""
    if strike.part == "deputy":
        if not restart_deputy(target.island.name):
            raise FaultSkipped("the coordinator has no deputy")
        return "the deputy killed"
    coordinator = target.status().coordinator
    target.on(coordinator.node_id, kill, coordinator.pid)
    return f"the coordinator, process {coordinator.pid}, killed"


def scale(target: Target, strike: Strike, undo: Undo) -> str:
    """Temporarily add or remove one or two citizens.

    An island that cannot shrink grows instead, and vice versa.
    """
    base, by = target.population, 1 + strike.pick(2)
    undo(_scale_back, target)
    refused: list[str] = []
    for citizens in (base + by, base - by) if strike.part == "up" else (base - by, base + by):
        try:
            _scale_to(target, citizens)
        except (NotEnoughCitizens, ClusterTooSmall) as error:
            refused.append(str(error))
        else:
            return f"scaled from {base} to {citizens}"
    raise FaultSkipped("; ".join(refused))


def _scale_back(target: Target) -> None:
    _scale_to(target, target.population)
    if target.autoscale is not None:  # `scale` turned autoscaling off
        target.island.autoscale(target.autoscale)


def _scale_to(target: Target, citizens: int) -> None:
    if citizens < 1:
        raise NotEnoughCitizens("an island has at least one citizen")
    with suppress(TimedOut, Superseded):  # after a timeout, the island continues to scale
        target.island.scale(citizens, timeout_s=_SCALE_TIMEOUT_S, progress=False)


# -- faults that hit the hosts of the run's own durable actors ----------------------------------


def kill_host(target: Target, strike: Strike, undo: Undo) -> str:
    """Kill a host's process."""
    host = target.victim_host(strike)
    target.on(host.node_id or "", kill, host.pid)
    target.lost_hosts.add(host.id)
    return f"host {host.id} killed"


def freeze_host(target: Target, strike: Strike, undo: Undo) -> str:
    """Suspend a host's process until the island gives up on the host.

    The host then resumes with slots that it no longer owns.
    """
    host = target.victim_host(strike)
    undo(_resume, target, host, kill, SIGCONT)
    target.on(host.node_id or "", kill, host.pid, SIGSTOP)
    target.lost_hosts.add(host.id)
    undo(_await_host_removal, target, host)
    return f"host {host.id} frozen"


def _await_host_removal(target: Target, host: HostStatus) -> None:
    assert target.accounts is not None
    deadline = Deadline(_GIVE_UP_TIMEOUT_S)
    while host.id in [each.id for each in target.accounts.status().hosts] and not deadline.expired:
        time.sleep(_POLL_INTERVAL_S)


def scale_hosts(target: Target, strike: Strike, undo: Undo) -> str:
    """Temporarily add one or two hosts, or remove one.

    The round's other faults start while the slots are moving.
    """
    hosts = HOSTS + 1 + strike.pick(2) if strike.part == "up" else HOSTS - 1
    undo(_scale_hosts_to, target, HOSTS, _POLL_INTERVAL_S)
    _scale_hosts_to(target, hosts, _POLL_INTERVAL_S)
    undo(_scale_hosts_to, target, hosts, _SCALE_TIMEOUT_S)  # host startup may outlast the round
    return f"scaled from {HOSTS} to {hosts} hosts"


def _scale_hosts_to(target: Target, hosts: int, wait_s: float) -> None:
    assert target.accounts is not None
    with suppress(TimedOut, Superseded):
        target.accounts.scale(hosts, timeout_s=wait_s, progress=False)


# -- faults that need a driver ----------------------------------------------------------------


def partition(target: Target, strike: Strike, undo: Undo) -> str:
    """Cut off one node, or each node of a majority, from all other nodes."""
    status = target.status()
    if strike.majority:
        homes = {citizen.address or "" for citizen in target.majority_victims(strike, status)}
        cut = sorted(homes.intersection(target.breakable))
    else:
        cut = [_victim_address(target, strike, status)]
    pairs = [(address, other) for address in cut for other in _others(target, address)]
    _block(target, undo, [*pairs, *((other, address) for address, other in pairs)])
    return f"{', '.join(cut)} cut off{_with_citizens(status, cut)}"


def cut_one_way(target: Target, strike: Strike, undo: Undo) -> str:
    """Drop all traffic from a node to the others, or all traffic to it."""
    status = target.status()
    address = _victim_address(target, strike, status)
    mute = int(strike.draw * 1000) % 2 == 0
    others = _others(target, address)
    _block(target, undo, ((address, o) if mute else (o, address) for o in others))
    effect = "can only receive" if mute else "can only send"
    return f"{address} {effect}{_with_citizens(status, [address])}"


def kill_node(target: Target, strike: Strike, undo: Undo) -> str:
    """Kill all Ray processes on a node, and later restart Ray there."""
    status = target.status()
    address = _victim_address(target, strike, status)
    undo(target.start, address)
    assert target.driver is not None
    target.driver.kill(address)
    return f"{address} killed{_with_citizens(status, [address])}"


def _victim_address(target: Target, strike: Strike, status: IslandStatus) -> str:
    """Choose a citizen's or the coordinator's node to hit and return its address.

    All citizens on the node count as hit. Raises `FaultSkipped`.
    """
    if strike.part == "coordinator":
        homes = [target.addresses.get(status.coordinator.node_id)]
    else:
        homes = [c.address for c in status.citizens if c.seat in SEATS[strike.part]]
    breakable = [home for home in homes if home in target.breakable]
    if not breakable:
        raise FaultSkipped(f"the {strike.part} is not on a node that may be broken")
    address = breakable[strike.pick(len(breakable))] or ""
    target.hit(status, [c.id for c in status.citizens if c.address == address])
    return address


def _others(target: Target, address: str) -> list[str]:
    return sorted({*target.addresses.values()} - {address})


def _block(target: Target, undo: Undo, pairs: Iterable[tuple[str, str]]) -> None:
    assert target.driver is not None
    undo(target.driver.heal)
    target.driver.block(pairs)


FAULTS: dict[str, Callable[[Target, Strike, Undo], str]] = {
    "kill": kill_citizen,
    "freeze": freeze,
    "slow": slow_down,
    "partition": partition,
    "oneway": cut_one_way,
    "coordinator": kill_coordinator,
    "node": kill_node,
    "scale": scale,
    "host-kill": kill_host,
    "host-freeze": freeze_host,
    "host-scale": scale_hosts,
}
"""Every kind of fault, except the kinds that last for the whole run."""


def check(kinds: Sequence[str], target: Target) -> None:
    """Raise `FaultRefused`, listing each impossible fault, if any is impossible here."""
    refusals = [(kind, _refusal(kind, target)) for kind in kinds]
    refused = [f"{kind}: {why}" for kind, why in refusals if why is not None]
    if refused:
        raise FaultRefused("\n".join(["these faults are not possible on this cluster:", *refused]))


def _refusal(kind: str, target: Target) -> str | None:
    """Return why a fault is impossible on this cluster, or None if it is possible."""
    if kind == "rpc":
        homes = {citizen.node_id for citizen in target.status().citizens if citizen.node_id}
        unset = [node for node in sorted(homes) if not target.on(node, os.getenv, RPC)]
        if unset:
            return (
                f"the environment variable {RPC} is not set on "
                f"{', '.join(target.addresses.get(node, node) for node in unset)}. Start Ray on "
                f"each node with it, for example {RPC}='{RPC_EXAMPLE}'"
            )
    if kind in ("partition", "oneway", "node"):
        if target.driver is None:
            return (
                "it needs a program that breaks the network and nodes: pass one as --driver; "
                "`paxos-ray chaos --help` describes it"
            )
        if not set(target.breakable) & set(target.addresses.values()):
            return "the driver's `hosts` command lists no node in this cluster"
    return None


def _describe(citizen: CitizenStatus) -> str:
    return f"{citizen.id}, {citizen.seat}"


def _with_citizens(status: IslandStatus, addresses: Sequence[str]) -> str:
    residents = [_describe(c) for c in status.citizens if c.address in addresses]
    broken = {node.id for node in status.nodes if node.address in addresses}
    if status.coordinator.node_id in broken:
        residents.append("the coordinator")
    return f", with {'; '.join(residents)}" if residents else ""
