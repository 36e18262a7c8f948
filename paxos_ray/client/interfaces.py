"""The interface between a client and the transport that connects it to its island.

The client does not depend on Ray. It is created with a `Link`, which `paxos_ray.transport.link`
implements for islands on Ray.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from threading import Event
from typing import Any, Protocol

from paxos_ray.core.position import Position
from paxos_ray.released_names import keep_names
from paxos_ray.wire.calls import Call
from paxos_ray.wire.environments import Environment, Origin, RuntimeEnv
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.messages import ReplicaRoster
from paxos_ray.wire.requests import ArchiveValue, ReadValueParts, Request
from paxos_ray.wire.signing import Credentials


class CallFailed(Exception):
    """The call returned no result. It may or may not have taken effect."""


class ConnectionLost(CallFailed):
    """The connection was closed. The remote process may still be running."""


class ProcessLost(CallFailed):
    """The remote process is unreachable, either temporarily or permanently."""


class ProcessEnded(ProcessLost):
    """The remote process has exited and will not restart."""


class NoAnswer(CallFailed):
    """The call did not complete in time. It is still in progress."""


class RemoteCall(Protocol):
    """An in-flight call to a remote method.

    Waiting for it returns the method's result, or raises either `CallFailed` or the paxos_ray
    exception that the method raised.
    """

    def future(self) -> Future[Any]:
        """Return a future for the result."""

    def wait(self, timeout_s: float | None = None) -> Any:
        """Wait for the result, raising `NoAnswer` after `timeout_s` seconds."""


class RemoteProcess(Protocol):
    """One of the island's processes."""

    def ask(
        self, method: str, arguments: tuple[Any, ...], done: Callable[[Any, Exception | None], None]
    ) -> None:
        """Call a method, and later pass its result or error to `done`. See `RemoteCall`."""


class References(Protocol):
    """Handles arguments that are references to values, such as Ray's ObjectRefs."""

    @property
    def advice(self) -> str:
        """Advice for a user who passes a reference where it will not be resolved."""

    def among(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
        """Return whether any of the arguments is a reference."""

    def resolved(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], limit_s: float | None = None
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the arguments with references replaced by their values.

        Waits up to `limit_s` seconds for the values. Raises `ArgumentFailed` or `TimedOut`.
        """

    async def resolved_async(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], limit_s: float | None = None
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Async version of `resolved`."""

    def check_shareable(self, what: str, packed: bytes) -> None:
        """Raise `InvalidArguments` if no other process can use a reference in pickled arguments.

        `what` names the call.
        """

    def place(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str | None:
        """Return the location of a reference, such as `args[0]['frame']`, or None."""


class ValueStores(Protocol):
    """The citizens' large-value stores. See `wire.large_values`.

    The methods can be called from any thread and never wait for a citizen.
    """

    def voters(self, limit_s: float) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the IDs of the citizens that should store all values, and the responsive subset.

        Both are empty if they cannot be determined within `limit_s` seconds.
        """

    def keep(
        self, ids: Sequence[str], content: Content, number: int, piece: bytes
    ) -> dict[str, RemoteCall]:
        """Send a piece to the given citizens.

        Each call's result reports whether that citizen has the whole value.
        """

    def has(self, id: str, content: Content) -> RemoteCall:
        """Ask a citizen whether it has the whole value."""

    def read(self, id: str, content: Content, number: int) -> RemoteCall:
        """Request a piece from a citizen. The result is None unless it has the whole value."""

    def ask(self, id: str, request: ReadValueParts | ArchiveValue) -> RemoteCall:
        """Send a request to a citizen. Unlike the other methods, this may block."""


class Environments(Protocol):
    """The environments that hosts can run in.

    Methods that take `limit_s` wait up to that many seconds for another process, and can raise
    `CallFailed`.
    """

    def own(self) -> Environment:
        """Return this process's environment."""

    def of_launcher(self, limit_s: float) -> Environment:
        """Return the coordinator's environment."""

    def origin(self, starter: str, limit_s: float) -> Origin | None:
        """Return the environment of the starter with the given ID, or None if it is gone."""

    def portable(self, runtime_env: RuntimeEnv) -> RuntimeEnv:
        """Return `runtime_env` after reading its local requirements and uploading its local files.

        Raises `InvalidArgument` on failure.
        """

    def leave_starter(self, name: str, origin: Origin, override: RuntimeEnv, limit_s: float) -> str:
        """Create a starter for the group `name` and return its ID, even if it is slow to start.

        `override` is the `runtime_env` from the group's `ray_options`. Raises `InvalidClass` if the
        starter cannot start.
        """


class Hosts(Protocol):
    """The hosts of an island's durable actors."""

    @property
    def environments(self) -> Environments | None:
        """The hosts' environments, or None if the hosts run in this process."""

    @property
    def unheard_errors(self) -> list[str] | None:
        """On a test island, a list that collects the errors raised by messages."""

    def ask(
        self,
        host: str,
        method: str,
        arguments: tuple[Any, ...],
        done: Callable[[Any, Exception | None], None],
    ) -> None:
        """Call a method on a host from the event loop. See `RemoteProcess.ask`."""

    def supervise(self) -> None:
        """Tell the component that starts hosts to check the stores. Thread-safe and nonblocking."""

    def knows_actor(self, handle: Any) -> bool:
        """Return whether a Ray actor belongs, or once belonged, to the hosts' cluster."""

    def is_detached(self, handle: Any) -> bool:
        """Return whether a Ray actor is known to outlive the process that created it."""

    def is_task(self, awaitable: Any) -> bool:
        """Return whether a step's return value is an ObjectRef."""

    def begin_task(self, function: Callable[..., Any], *args: Any) -> Any:
        """Run a function that transfers a large value as a Ray task.

        Returns the task's ObjectRef, or None if the island does not use Ray.
        """

    def cancel_task(self, reference: Any, force: bool) -> None:
        """Cancel the task behind an ObjectRef.

        Ray cannot interrupt a system call, so only `force` is guaranteed to stop the task.
        """

    def watch_task(self, function: Any, reference: Any) -> asyncio.Task[Exception] | None:
        """Cancel a Ray task if the placement group that `function` started it in is removed.

        The returned asyncio task then completes with the error to report for the step.
        """

    def now_ms(self) -> int:
        """Return the hosts' wall-clock time, in milliseconds since 1970."""

    def check_options(self, options: Mapping[str, Any]) -> None:
        """Raise `InvalidArgument` if no host could be started with these options."""


class Caller(Protocol):
    """Sends a client's calls for one durable actor group to the group's hosts."""

    @property
    def busy(self) -> bool:
        """Whether any call is pending."""

    def unanswered(self) -> Iterable[Any]:
        """Return the responses of all pending calls."""

    def end(self, error: Exception) -> None:
        """Fail all pending calls with `error`."""


class ArgumentFailed(Exception):
    """The task that was to produce a reference's value failed with `error`."""

    def __init__(self, error: Exception) -> None:
        super().__init__(str(error))
        self.error = error


DISTANT_S = 0.004
"""The network round-trip time at or above which a client keeps many calls in flight.

Response times are not used because they also grow under overload, which smaller batches would make
worse.
"""


class Link(Protocol):
    """A client's connection to its island.

    Remote processes are represented by proxy objects. Call their methods with
    `process.method.remote(…)`, which returns a `RemoteCall`, or with `process.ask` from an event
    loop. See `RemoteProcess`.
    """

    island: str
    """The island's name."""

    known: Event
    """Set once `coordinator` is known to belong to this client's island."""

    round_trip_s: float = 0.0
    """The network round-trip time to `relay`, as of the last `fail_over`; 0 without a line."""

    has_real_time: bool = True
    """Whether log time passes by itself. On a test island, it does not."""

    @property
    def references(self) -> References:
        """Handles references in call arguments."""

    @property
    def value_stores(self) -> ValueStores:
        """Sends and reads large values."""

    @property
    def hosts(self) -> Hosts:
        """The hosts of durable actors."""

    @property
    def credentials(self) -> Credentials:
        """The credentials for calling the island from any process.

        Raises `TimedOut` if the island does not report which incarnation of its name it is.
        """

    @property
    def coordinator(self) -> Any:
        """The island's coordinator."""

    @property
    def relay(self) -> Any:
        """The process that clients call: the coordinator or, in its absence, the deputy."""

    def end(self) -> Exception | None:
        """Return the error that prevents further calls if this process has lost its connection."""

    def check(self) -> None:
        """Raise the error that `end` returns, if any."""

    def identify(self) -> Exception | None:
        """Check whether `coordinator` belongs to this client's island.

        Returns the error to close the client with, or None, in which case `known` may still be
        unset.
        """

    def follow(self) -> Exception | None:
        """Switch to the successor of a coordinator that has exited permanently.

        Returns the error to close the client with, or None.
        """

    def switch_to(self, coordinator: Any, root: str) -> Exception | None:
        """Switch to a coordinator whose island has the given `root`.

        Like `follow`, returns the error to close the client with, or None.
        """

    def query(self, query: Call[Any] | Request[Any]) -> Any:
        """Call a read-only method of the coordinator, or send it a request, from any thread.

        The returned call has `RemoteCall.wait`. The deputy answers it if the coordinator is lost.
        """

    async def ask_deputy[R](self, call: Call[R], limit_s: float) -> R | None:
        """Have the deputy answer a read-only call that the coordinator has not answered.

        Returns None if it has no answer within `limit_s` seconds. See `requests.AskDeputy`.
        """

    def fail_over(self, silent_s: float, lost: bool) -> bool:
        """Decide whether to fail over to another relay.

        `silent_s` is how long the oldest call has been pending, and `lost` is whether `relay` is
        known to be unavailable. Returns whether in-flight calls must be resent to the new relay.
        """

    async def keep_line(self, lost: Callable[[], None]) -> None:
        """Keep lines to the relays open for the lifetime of the link.

        Calls `lost` when the coordinator appears to have exited. Cancelling this coroutine closes
        all of the link's connections.
        """

    def roster(self) -> ReplicaRoster | None:
        """Return the citizens that can serve reads, or None if they cannot be listed right now.

        Raises `ProcessEnded` if the coordinator has exited permanently.
        """

    def citizens(self) -> tuple[str, ...]:
        """Return the IDs of the citizens whose processes are registered by name.

        Returns an empty tuple if they cannot be listed right now.
        """

    def citizen(self, id: str) -> Any | None:
        """Return a citizen's process, or None if it does not exist or the lookup fails.

        Only read-only methods are called on it, because a call may be repeated.
        """

    def is_idle(self) -> bool:
        """Return whether this process is a worker that is between tasks."""

    def report_session(self, session: Position | None) -> None:
        """Tell the island which session to end if this process is a worker and dies.

        Called on the event loop whenever the session or the relay may have changed.
        """

    def defer_until_line(self, callback: Callable[[], None]) -> bool:
        """Return whether `report_session` needs a line that is still being opened.

        If so, `callback` is called soon, on the event loop, and later calls return False.
        """

    def relayed_citizen(self, id: str) -> RemoteProcess | None:
        """Return a citizen whose read-only calls go through the relay, if that is possible."""

    def pinned(self) -> Link:
        """Return a link that is tied to the current coordinator and ends when it exits."""

    def pickled(self, is_for_step: bool = False) -> tuple[Any, ...]:
        """Return the `object.__reduce__` value for a client of the island.

        A process that unpickles it gets its own client. If `is_for_step` is true, the receiving
        task waits through outages.
        """


keep_names(__name__)  # lines send pickled `CallFailed` errors, including to earlier releases
