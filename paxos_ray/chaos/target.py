"""The island and its cluster as faults see them: chooses victims, and waits for recovery."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from signal import SIGKILL, Signals
from typing import Any, TypeVar

from paxos_ray.chaos.accounts import HOSTS
from paxos_ray.chaos.driver import Driver
from paxos_ray.chaos.errors import DriverFailed, FaultSkipped
from paxos_ray.chaos.ray_support import NodeAgents, nodes, own_node_id
from paxos_ray.chaos.schedule import Strike
from paxos_ray.durable.actors import Actors
from paxos_ray.durable.status import HostStatus
from paxos_ray.island.island import Island
from paxos_ray.island.status import CitizenStatus, IslandStatus
from paxos_ray.retry import Deadline
from paxos_ray.system import command_line
from paxos_ray.wire.errors import IslandError
from paxos_ray.wire.settings import Autoscale

T = TypeVar("T")

SEATS = {
    "leader": ("leader",),
    "voter": ("majority", "minority"),
    "any": ("leader", "majority", "minority", "constituent"),
}
"""The seats of the citizens that a fault can hit, by `Strike.part`."""

_STATUS_TIMEOUT_S = 20.0
_AGENT_TIMEOUT_S = 30.0
_POLL_INTERVAL_S = 0.25
_RESTART_AFTER_S = 3.0  # a node that Ray has not listed for this long is restarted
_RESTART_INTERVAL_S = 75.0  # between attempts: a busy machine is slow to start a node
_STARTED_AFTER_S = 10.0  # if a node is listed this long after its start, it is the new one


class Target:
    """The target of the faults: the island, its nodes, the driver, and the citizens that this round
    has already hit. `population` is the number of citizens that the island should have.

    `accounts` are the durable actors of the run, once they are deployed. `lost_hosts` has the ids
    of their hosts that were killed or frozen, which the island must replace."""

    accounts: Actors[Any] | None = None
    autoscale: Autoscale | None = None
    """The rules that the island had when the run began."""

    def __init__(self, island: Island, population: int, driver: Driver | None = None) -> None:
        self.island = island
        self.population = population
        self.driver = driver
        self.own_node_id = own_node_id()
        self.addresses: dict[str, str] = {}
        self.breakable = () if driver is None else tuple(driver.hosts())
        self.lost_hosts: set[str] = set()
        self._hit: set[str] = set()
        self._started: dict[str, float] = {}
        self._agents = NodeAgents()
        self._refresh_nodes()

    def status(self) -> IslandStatus:
        """The status of the island. Raises `TimedOut`."""
        return self.island.status(timeout_s=_STATUS_TIMEOUT_S)

    def on(self, node: str, function: Callable[..., T], *arguments: Any) -> T:
        """Run `function(*arguments)` on a node. Raises `TimedOut`, and the function's errors."""
        return self._agents.on(node, function, *arguments, timeout_s=_AGENT_TIMEOUT_S)

    def is_alive(self, node: str | None) -> bool:
        """Whether the node is alive according to Ray."""
        return node in [listed.id for listed in nodes()]

    def _refresh_nodes(self) -> None:
        """Find new nodes, and start a process on each."""
        alive = nodes()
        self.addresses.update((node.id, node.address) for node in alive)
        self._agents.ready(node.id for node in alive)

    # -- victims ------------------------------------------------------------------------------

    def begin_round(self) -> None:
        """Forget which citizens were hit in the last round."""
        self._hit.clear()

    def victim(self, strike: Strike, status: IslandStatus) -> CitizenStatus:
        """The citizen that a fault hits, by `strike.part`: the leader, a voter, or any. Raises
        `FaultSkipped` if no such citizen answers, or too few voters would be left."""
        candidates = [c for c in status.citizens if c.alive and c.pid and c.node_id]
        candidates = [
            c for c in candidates if c.seat in SEATS[strike.part] and c.id not in self._hit
        ]
        if not candidates:
            raise FaultSkipped(f"no {strike.part} answers")
        chosen = candidates[strike.pick(len(candidates))]
        self.hit(status, [chosen.id])
        return chosen

    def majority_victims(self, strike: Strike, status: IslandStatus) -> list[CitizenStatus]:
        """A majority of the voters. Raises `FaultSkipped` if too few of them answer, or if citizens
        have been hit already."""
        voters = [c for c in _voters(status) if c.alive and c.pid]
        wanted = len(_voters(status)) // 2 + 1
        if len(voters) < wanted or self._hit:
            raise FaultSkipped("too few voters answer")
        first = strike.pick(len(voters))
        chosen = [*voters[first:], *voters[:first]][:wanted]
        self._hit.update(citizen.id for citizen in chosen)
        return chosen

    def hit(self, status: IslandStatus, citizens: Sequence[str]) -> None:
        """Note that these citizens are hit in this round. Raises `FaultSkipped` if no majority of
        the voters would be left; then they must not be hit."""
        hit = self._hit | set(citizens) | {c.id for c in status.citizens if not c.alive}
        voters = [citizen.id for citizen in _voters(status)]
        # Until the fault takes effect, the constituents of a node can become voters.
        promotable = set(citizens) - set(voters) if len(citizens) > 1 else ()
        if 2 * (len(hit.intersection(voters)) + len(promotable)) >= len(voters):
            raise FaultSkipped("it would leave no majority of the voters")
        self._hit.update(citizens)

    def victim_host(self, strike: Strike) -> HostStatus:
        """The host of the accounts that a fault hits. Raises `FaultSkipped` if none serves."""
        assert self.accounts is not None
        hosts = self.accounts.status().hosts
        serving = [host for host in hosts if host.slots and host.id not in self.lost_hosts]
        if not serving:
            raise FaultSkipped("no host serves")
        return serving[strike.pick(len(serving))]

    # -- recovery -----------------------------------------------------------------------------

    def await_recovery(self, limit_s: float) -> str | None:
        """Wait until all nodes are alive, and the island has its size and all citizens answer,
        and the accounts have their hosts. Nodes that Ray has given up are started again. Returns
        None, or the problem that remains after `limit_s` seconds."""
        deadline = Deadline(limit_s)
        missed: dict[str, float] = {}
        while True:
            try:
                problem = self._find_problem(missed)
            except (IslandError, DriverFailed) as error:
                problem = str(error)
            if problem is None or deadline.expired:
                return problem
            time.sleep(_POLL_INTERVAL_S)

    def _find_problem(self, missed: dict[str, float]) -> str | None:
        gone = self._restart_dead_nodes(missed)
        if gone:
            return f"these nodes are not alive: {', '.join(gone)}"
        self._refresh_nodes()
        status = self.status()
        silent = [citizen.id for citizen in status.citizens if not citizen.alive]
        if silent:
            return f"these citizens do not answer: {', '.join(silent)}"
        if status.population != self.population:
            return f"the target is {status.population} citizens, not {self.population}"
        if not status.shaped:
            return "; ".join(status.underway) or "citizens are missing"
        return self._find_problem_of_hosts()

    def _find_problem_of_hosts(self) -> str | None:
        if self.accounts is None:
            return None
        status = self.accounts.status()
        for host in status.hosts:
            if host.id in self.lost_hosts or (host.node_id and not self.is_alive(host.node_id)):
                return f"host {host.id} is lost, but was not replaced"
        if status.wanted_hosts != HOSTS or not status.settled:
            return (
                status.error or f"the accounts do not have {HOSTS} hosts that serve: {status.hosts}"
            )
        return None

    def _restart_dead_nodes(self, missed: dict[str, float]) -> list[str]:
        """The addresses of the breakable nodes that are not alive. Starts them again after a
        while."""
        living, now = {node.address for node in nodes()}, time.monotonic()
        gone = [address for address in self.breakable if address not in living]
        for address in missed.keys() - set(gone):
            del missed[address]
        for address, at in list(self._started.items()):
            if address in living and now - at > _STARTED_AFTER_S:
                del self._started[address]  # it may be lost and started again
        for address in gone:
            since = missed.setdefault(address, now)
            may_retry = now - self._started.get(address, float("-inf")) > _RESTART_INTERVAL_S
            if now - since > _RESTART_AFTER_S and may_retry:
                self.start(address)
        return gone

    def start(self, address: str) -> None:
        """Let the driver start a node again. Raises `DriverFailed`."""
        assert self.driver is not None
        self.driver.start(address)
        self._started[address] = time.monotonic()


def _voters(status: IslandStatus) -> list[CitizenStatus]:
    return [citizen for citizen in status.citizens if citizen.seat != "constituent"]


def kill(pid: int, signal: Signals = SIGKILL) -> None:
    """Kill the process of a Ray actor on this node, or send it another signal. Does nothing if it
    has ended already. Raises `FaultSkipped` if the process is no Ray actor: its id may have been
    given to another one."""
    with suppress(ProcessLookupError):
        title = command_line(pid)
        if title.startswith("ray::"):
            os.kill(pid, signal)
        elif title:  # it is empty if the process has ended or is just starting
            raise FaultSkipped(f"process {pid} is no longer a Ray actor")
