"""The island and cluster that faults act on. Chooses victims and waits for recovery."""

import os
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from signal import SIGCONT, SIGKILL, SIGSTOP, Signals
from typing import Any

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
_RESTART_INTERVAL_S = 75.0  # between attempts; nodes start slowly on a busy machine
_STARTED_AFTER_S = 10.0  # a node listed this long after a restart is the new instance

THROTTLE_STOPPED_S = 0.04
THROTTLE_RUNNING_S = 0.005

_stop_events: dict[int, threading.Event] = {}


class Target:
    """The island, its nodes, the driver, and the citizens already hit in this round.

    Attributes:
        population: The number of citizens that the island should have.
        accounts: The run's durable actors, once they are deployed.
        lost_hosts: The IDs of their killed or frozen hosts, which the island must replace.
    """

    accounts: Actors[Any] | None = None
    autoscale: Autoscale | None = None
    """The island's autoscaling rules at the start of the run."""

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
        """Return the island's status. Raises `TimedOut`."""
        return self.island.status(timeout_s=_STATUS_TIMEOUT_S)

    def on[T](self, node: str, function: Callable[..., T], *arguments: Any) -> T:
        """Run `function(*arguments)` on a node. Raises `TimedOut` or the function's error."""
        return self._agents.on(node, function, *arguments, timeout_s=_AGENT_TIMEOUT_S)

    def is_alive(self, node: str | None) -> bool:
        """Return whether Ray considers the node alive."""
        return node in [listed.id for listed in nodes()]

    def _refresh_nodes(self) -> None:
        """Discover new nodes and start an agent on each."""
        alive = nodes()
        self.addresses.update((node.id, node.address) for node in alive)
        self._agents.ready(node.id for node in alive)

    # -- victims ------------------------------------------------------------------------------

    def begin_round(self) -> None:
        """Forget which citizens were hit in the last round."""
        self._hit.clear()

    def victim(self, strike: Strike, status: IslandStatus) -> CitizenStatus:
        """Choose the citizen to hit: the leader, a voter or any, per `strike.part`.

        Raises `FaultSkipped` if no such citizen is responding or too few voters would remain.
        """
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
        """Choose a majority of the voters to hit.

        Raises `FaultSkipped` if too few voters are responding or any citizen has already been hit.
        """
        voters = [c for c in _voters(status) if c.alive and c.pid]
        wanted = len(_voters(status)) // 2 + 1
        if len(voters) < wanted or self._hit:
            raise FaultSkipped("too few voters answer")
        first = strike.pick(len(voters))
        chosen = [*voters[first:], *voters[:first]][:wanted]
        self._hit.update(citizen.id for citizen in chosen)
        return chosen

    def hit(self, status: IslandStatus, citizens: Sequence[str]) -> None:
        """Mark these citizens as hit in this round.

        Raises `FaultSkipped` if that would leave no majority of the voters, in which case the
        caller must not hit them.
        """
        hit = self._hit | set(citizens) | {c.id for c in status.citizens if not c.alive}
        voters = [citizen.id for citizen in _voters(status)]
        # A node's constituents may be promoted to voters before the fault takes effect.
        promotable = set(citizens) - set(voters) if len(citizens) > 1 else ()
        if 2 * (len(hit.intersection(voters)) + len(promotable)) >= len(voters):
            raise FaultSkipped("it would leave no majority of the voters")
        self._hit.update(citizens)

    def victim_host(self, strike: Strike) -> HostStatus:
        """Choose the account host to hit. Raises `FaultSkipped` if none is serving."""
        assert self.accounts is not None
        hosts = self.accounts.status().hosts
        serving = [host for host in hosts if host.slots and host.id not in self.lost_hosts]
        if not serving:
            raise FaultSkipped("no host serves")
        return serving[strike.pick(len(serving))]

    # -- recovery -----------------------------------------------------------------------------

    def await_recovery(self, limit_s: float) -> str | None:
        """Wait for the cluster and the island to recover.

        Recovery means that all nodes are alive, the island is at its target size, all citizens
        respond, and the accounts have their hosts. Restarts nodes that Ray has declared dead.
        Returns None, or the problem that remains after `limit_s` seconds.
        """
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
        """Return the addresses of dead breakable nodes, restarting each after a delay."""
        living, now = {node.address for node in nodes()}, time.monotonic()
        gone = [address for address in self.breakable if address not in living]
        for address in missed.keys() - set(gone):
            del missed[address]
        for address, at in list(self._started.items()):
            if address in living and now - at > _STARTED_AFTER_S:
                del self._started[address]  # allow another restart if it is lost again
        for address in gone:
            since = missed.setdefault(address, now)
            may_retry = now - self._started.get(address, float("-inf")) > _RESTART_INTERVAL_S
            if now - since > _RESTART_AFTER_S and may_retry:
                self.start(address)
        return gone

    def start(self, address: str) -> None:
        """Restart a node through the driver. Raises `DriverFailed`."""
        assert self.driver is not None
        self.driver.start(address)
        self._started[address] = time.monotonic()


def _voters(status: IslandStatus) -> list[CitizenStatus]:
    return [citizen for citizen in status.citizens if citizen.seat != "constituent"]


def kill(pid: int, signal: Signals = SIGKILL) -> None:
    """Kill a Ray actor's process on this node, or send it another signal.

    Does nothing if the process has already exited.

    Raises:
        FaultSkipped: The process is not a Ray actor. Its PID may have been reused.
    """
    with suppress(ProcessLookupError):
        title = command_line(pid)
        if title.startswith("ray::"):
            os.kill(pid, signal)
        elif title:  # empty if the process has exited or is just starting
            raise FaultSkipped(f"process {pid} is no longer a Ray actor")


def throttle(pid: int) -> None:
    """Repeatedly suspend and resume a Ray actor's process until `end_throttle`. Idempotent."""
    if pid not in _stop_events:
        ending = _stop_events[pid] = threading.Event()
        threading.Thread(
            target=_stop_and_resume, args=(pid, ending), name="throttle", daemon=True
        ).start()


def end_throttle(pid: int) -> None:
    """Let the process run at full speed, even if an earlier agent left it suspended."""
    if pid in _stop_events:
        _stop_events.pop(pid).set()
    kill(pid, SIGCONT)


def _stop_and_resume(pid: int, ending: threading.Event) -> None:
    with suppress(FaultSkipped):  # the process has exited
        while not ending.wait(THROTTLE_RUNNING_S):
            kill(pid, SIGSTOP)
            time.sleep(THROTTLE_STOPPED_S)
            kill(pid, SIGCONT)
