"""The faults. Each is a function that begins it, and returns a description of what it did.

Before it changes anything, it says how that is undone. From the rest, the island recovers by
itself. It raises `NotNow`, and the errors of the island and of the driver.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from signal import SIGCONT, SIGSTOP

from paxos_ray.chaos.errors import FaultRefused, NotNow
from paxos_ray.chaos.ray_support import restart_deputy
from paxos_ray.chaos.schedule import Strike
from paxos_ray.chaos.target import SEATS, Scene, kill
from paxos_ray.island.status import CitizenStatus, IslandStatus
from paxos_ray.wire.errors import ClusterTooSmall, NotEnoughCitizens, Superseded, TimedOut

Undo = Callable[..., object]
"""Takes a function and its arguments, to be called when the time of the fault is over."""

RPC = "RAY_testing_rpc_failure"
"""With this environment variable, Ray loses some of the calls between its processes. It reads the
variable when it starts."""

_PUSH = "CoreWorkerService.grpc_client.PushTask"
_LOSE = '{"num_failures":-1,"req_failure_prob":1,"resp_failure_prob":1,"in_flight_failure_prob":0}'
RPC_EXAMPLE = f'{{"{_PUSH}":{_LOSE},"ray::rpc::{_PUSH}":{_LOSE}}}'
"""A value for it: one request in a hundred is lost, and one reply in a hundred."""

_SCALE_S = 20.0


def kill_citizen(scene: Scene, strike: Strike, undo: Undo) -> str:
    """Kill the process of a citizen."""
    citizen = scene.victim(strike, scene.status())
    scene.on(citizen.node_id or "", kill, citizen.pid)
    return f"{_named(citizen)} killed"


def freeze(scene: Scene, strike: Strike, undo: Undo) -> str:
    """Stop the process of a citizen for a while, or the processes of a majority."""
    status = scene.status()
    victims = scene.crowd(strike, status) if strike.majority else [scene.victim(strike, status)]
    for citizen in victims:
        undo(_thaw, scene, citizen)  # the next call may work though it times out
        scene.on(citizen.node_id or "", kill, citizen.pid, SIGSTOP)
    return f"{', '.join(map(_named, victims))} frozen"


def _thaw(scene: Scene, citizen: CitizenStatus) -> None:
    if scene.living(citizen.node_id):  # its node may have died
        scene.on(citizen.node_id or "", kill, citizen.pid, SIGCONT)


def kill_coordinator(scene: Scene, strike: Strike, undo: Undo) -> str:
    """Kill the process of the coordinator or of its deputy."""
    if strike.part == "deputy":
        if not restart_deputy(scene.island.name):
            raise NotNow("the coordinator has no deputy")
        return "the deputy killed"
    coordinator = scene.status().coordinator
    scene.on(coordinator.node_id, kill, coordinator.pid)
    return f"the coordinator, process {coordinator.pid}, killed"


def scale(scene: Scene, strike: Strike, undo: Undo) -> str:
    """Add or remove one or two citizens for a while. An island that cannot shrink grows instead,
    and vice versa."""
    base, by = scene.population, 1 + strike.pick(2)
    undo(_scale_to, scene, base)
    refused: list[str] = []
    for citizens in (base + by, base - by) if strike.part == "up" else (base - by, base + by):
        try:
            _scale_to(scene, citizens)
        except (NotEnoughCitizens, ClusterTooSmall) as error:
            refused.append(str(error))
        else:
            return f"scaled from {base} to {citizens}"
    raise NotNow("; ".join(refused))


def _scale_to(scene: Scene, citizens: int) -> None:
    if citizens < 1:
        raise NotEnoughCitizens("an island has at least one citizen")
    with suppress(TimedOut, Superseded):  # after a timeout, the island continues to scale
        scene.island.scale(citizens, timeout_s=_SCALE_S, progress=False)


# -- faults that need a driver ----------------------------------------------------------------


def partition(scene: Scene, strike: Strike, undo: Undo) -> str:
    """Cut a node off from all others, or each node of a majority."""
    status = scene.status()
    if strike.majority:
        homes = {citizen.address or "" for citizen in scene.crowd(strike, status)}
        cut = sorted(homes.intersection(scene.breakable))
    else:
        cut = [_place(scene, strike, status)]
    pairs = [(address, other) for address in cut for other in _others(scene, address)]
    _block(scene, undo, [*pairs, *((other, address) for address, other in pairs)])
    return f"{', '.join(cut)} cut off{_with_citizens(status, cut)}"


def cut_one_way(scene: Scene, strike: Strike, undo: Undo) -> str:
    """Drop all traffic from a node to the others, or all traffic to it."""
    status = scene.status()
    address = _place(scene, strike, status)
    mute = int(strike.draw * 1000) % 2 == 0
    others = _others(scene, address)
    _block(scene, undo, ((address, o) if mute else (o, address) for o in others))
    what = "can only receive" if mute else "can only send"
    return f"{address} {what}{_with_citizens(status, [address])}"


def kill_node(scene: Scene, strike: Strike, undo: Undo) -> str:
    """Kill all Ray processes of a node, and start Ray there again."""
    status = scene.status()
    address = _place(scene, strike, status)
    undo(scene.start, address)
    assert scene.driver is not None
    scene.driver.kill(address)
    return f"{address} killed{_with_citizens(status, [address])}"


def _place(scene: Scene, strike: Strike, status: IslandStatus) -> str:
    """The address of the node to hit: that of a citizen or of the coordinator. All citizens on the
    node count as hit. Raises `NotNow`."""
    if strike.part == "coordinator":
        homes = [scene.addresses.get(status.coordinator.node_id)]
    else:
        homes = [c.address for c in status.citizens if c.seat in SEATS[strike.part]]
    breakable = [home for home in homes if home in scene.breakable]
    if not breakable:
        raise NotNow(f"the {strike.part} is not on a node that may be broken")
    address = breakable[strike.pick(len(breakable))] or ""
    scene.hit(status, [c.id for c in status.citizens if c.address == address])
    return address


def _others(scene: Scene, address: str) -> list[str]:
    return sorted({*scene.addresses.values()} - {address})


def _block(scene: Scene, undo: Undo, pairs: Iterable[tuple[str, str]]) -> None:
    assert scene.driver is not None
    undo(scene.driver.heal)
    scene.driver.block(pairs)


FAULTS: dict[str, Callable[[Scene, Strike, Undo], str]] = {
    "kill": kill_citizen,
    "freeze": freeze,
    "partition": partition,
    "oneway": cut_one_way,
    "coordinator": kill_coordinator,
    "node": kill_node,
    "scale": scale,
}
"""All kinds but those that last for the whole run."""


def check(kinds: Sequence[str], scene: Scene) -> None:
    """Raise `FaultRefused` if any of these faults is not possible here. It lists all of them."""
    refusals = [(kind, _refusal(kind, scene)) for kind in kinds]
    refused = [f"{kind}: {why}" for kind, why in refusals if why is not None]
    if refused:
        raise FaultRefused("\n".join(["these faults are not possible on this cluster:", *refused]))


def _refusal(kind: str, scene: Scene) -> str | None:
    """Why a fault is not possible on this cluster; None if it is."""
    if kind == "rpc":
        homes = {citizen.node_id for citizen in scene.status().citizens if citizen.node_id}
        unset = [node for node in sorted(homes) if not scene.on(node, os.getenv, RPC)]
        if unset:
            return (
                f"the environment variable {RPC} is not set on "
                f"{', '.join(scene.addresses.get(node, node) for node in unset)}. Start Ray on "
                f"each node with it, for example {RPC}='{RPC_EXAMPLE}'"
            )
    if kind in ("partition", "oneway", "node"):
        if scene.driver is None:
            return (
                "it needs a program that breaks the network and nodes: pass one as --driver; "
                "`paxos-ray chaos --help` describes it"
            )
        if not set(scene.breakable) & set(scene.addresses.values()):
            return "the driver's command `hosts` lists no node of this cluster"
    return None


def _named(citizen: CitizenStatus) -> str:
    return f"{citizen.id}, {citizen.seat}"


def _with_citizens(status: IslandStatus, addresses: Sequence[str]) -> str:
    there = [_named(c) for c in status.citizens if c.address in addresses]
    broken = {node.id for node in status.nodes if node.address in addresses}
    if status.coordinator.node_id in broken:
        there.append("the coordinator")
    return f", with {'; '.join(there)}" if there else ""
