"""The Ray side of fault injection: a ledger for reports, and an agent on each node.

The ledger is an actor that stores client reports so that they survive when a client is killed. It
runs on the same node as the process that opened it, and exits with that process.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from functools import cache
from typing import Any, NamedTuple

import ray
from ray.exceptions import RayError, RayTaskError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from paxos_ray.coordinator.membership.nodes import living_nodes
from paxos_ray.retry import Deadline
from paxos_ray.system import boot_id
from paxos_ray.transport.ray_calls import call_ray, named
from paxos_ray.wire.errors import TimedOut
from paxos_ray.wire.reports import Node
from paxos_ray.wire.settings import DEPUTY

_RETRY_DELAY_S = 0.05
_ATTEMPT_TIMEOUT_S = 2.0


class ClockReading(NamedTuple):
    """A reading of a machine's monotonic clock, in ns.

    `boot` is the machine's boot ID. Two readings are comparable if their boot IDs match.
    """

    ns: int
    boot: str


def read_clock() -> ClockReading:
    """Read the monotonic clock of this machine."""
    return ClockReading(time.monotonic_ns(), _boot())


class _Ledger:
    """The Ray actor behind a `Ledger`."""

    def __init__(self) -> None:
        self._reports: list[Any] = []
        self._taken = 0
        self._closed = False

    def append(self, reports: Sequence[Any]) -> bool:
        self._reports += reports
        return self._closed

    def close(self) -> None:
        self._closed = True

    def take(self, taken: int) -> tuple[int, list[Any]]:
        # A retried call may arrive after newer ones, in which case it must not delete anything.
        del self._reports[: max(0, taken - self._taken)]
        self._taken = max(taken, self._taken)
        return self._taken + len(self._reports), list(self._reports)

    def read_clock(self) -> ClockReading:
        return read_clock()


class Ledger:
    """A handle to the ledger, for its writers and its reader. Can be passed to tasks.

    Lost calls are retried, so reports may be duplicated or out of order.
    """

    def __init__(self, actor: Any) -> None:
        self._actor = actor
        self._taken = 0

    @classmethod
    def open(cls) -> Ledger:
        """Start a new ledger on this node."""
        return cls(_start_actor(_Ledger, own_node_id()))

    def append(self, reports: Sequence[Any], timeout_s: float) -> bool:
        """Store the reports and return whether the ledger is closed and the client should exit.

        Raises:
            TimedOut: The reports may or may not have been stored.
        """
        return bool(self._ask("append", timeout_s, list(reports)))

    def close(self, timeout_s: float = 10.0) -> None:
        """Tell all clients to exit, via the result of their next `append`. Raises `TimedOut`."""
        self._ask("close", timeout_s)

    def take(self, timeout_s: float = 10.0) -> list[Any]:
        """Return the reports added since the last call.

        Raises:
            TimedOut: The ledger did not respond. The next call returns the reports.
        """
        self._taken, reports = self._ask("take", timeout_s, self._taken)
        return list(reports)

    def read_clock(self, timeout_s: float = 10.0) -> ClockReading:
        """Return the current time on the ledger's machine. Raises `TimedOut`."""
        return ClockReading(*self._ask("read_clock", timeout_s))

    def _ask(self, method: str, timeout_s: float, *arguments: Any) -> Any:
        remote_method = getattr(self._actor, method)
        description = f"call {method!r} of the ledger"
        return _call_with_retries(
            lambda: remote_method.remote(*arguments), timeout_s, _ATTEMPT_TIMEOUT_S, description
        )


class _NodeAgent:
    """The Ray actor that `NodeAgents` runs on each node."""

    def run(self, function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
        return function(*arguments)


class NodeAgents:
    """Keeps a warm process on each node so that functions can run there without delay.

    A Ray task would have to start its process first. Ray restarts agents that exit.
    """

    def __init__(self) -> None:
        self._agents: dict[str, Any] = {}

    def ready(self, nodes: Iterable[str]) -> None:
        """Start an agent on each given node that does not have one, without waiting."""
        for node in nodes:
            if node not in self._agents:
                self._agents[node] = _start_actor(_NodeAgent, node, max_restarts=-1)

    def on[T](self, node: str, function: Callable[..., T], *arguments: Any, timeout_s: float) -> T:
        """Run `function(*arguments)` on a node and return its result.

        If a call is lost, the function is called again. Raises `TimedOut`, or whatever the function
        raises.
        """
        self.ready([node])
        remote_method = self._agents[node].run
        description = f"{function.__name__} on node {node[:8]}"
        try:
            result: T = _call_with_retries(
                lambda: remote_method.remote(function, arguments), timeout_s, timeout_s, description
            )
        except TimedOut:
            del self._agents[node]  # it may be hung, so the next call starts a new one
            raise
        return result


def _start_actor(cls: type, node: str, max_restarts: int = 0) -> Any:
    """Start an actor on a node. Does not wait for it."""
    strategy = NodeAffinitySchedulingStrategy(node, soft=False)
    options = {"num_cpus": 0, "max_restarts": max_restarts, "enable_task_events": False}
    return ray.remote(cls).options(scheduling_strategy=strategy, **options).remote()


def _call_with_retries(
    call: Callable[[], Any], timeout_s: float, attempt_s: float, description: str
) -> Any:
    """Call an actor and return the result.

    The call is retried if it is lost or takes longer than `attempt_s` seconds. Raises `TimedOut`,
    or whatever the called method raises.
    """
    deadline = Deadline(timeout_s)
    while True:
        try:
            return ray.get(call(), timeout=deadline.left_s(0.01, attempt_s))
        except RayTaskError as error:
            raise error.cause from None
        except RayError as error:
            if deadline.expired:
                raise TimedOut(f"{description}: no answer ({type(error).__name__})") from None
            time.sleep(_RETRY_DELAY_S)


def own_node_id() -> str:
    """Return the ID of this process's node."""
    return str(ray.get_runtime_context().get_node_id())


def nodes() -> list[Node]:
    """Return the nodes that Ray considers alive. Raises `TimedOut` if Ray does not respond."""
    try:
        return living_nodes()
    except (RayError, RuntimeError, OSError) as error:
        raise TimedOut(f"Ray does not list its nodes: {error}") from None


def restart_deputy(island: str) -> bool:
    """Kill an island's deputy so that Ray restarts it. Returns False if there is none."""
    try:
        call_ray(ray.kill, named(DEPUTY, island), no_restart=False)
    except ValueError, RayError:
        return False
    return True


@cache
def _boot() -> str:
    try:
        return boot_id()
    except OSError:
        return ""
