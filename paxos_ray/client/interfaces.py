"""The interface between a client and the transport that reaches its island.

The client does not know Ray. It is created with a `Link`; `paxos_ray.transport.link` has the one
for islands of Ray actors.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from threading import Event
from typing import Any, Protocol

from paxos_ray.released_names import keep_names
from paxos_ray.wire.environments import Environment, Origin, RuntimeEnv
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.messages import ReplicaRoster
from paxos_ray.wire.signing import Credentials


class CallFailed(Exception):
    """The call has no result. Whether it had an effect is unknown."""


class ConnectionLost(CallFailed):
    """The connection was closed. The called process may still be running."""


class ProcessLost(CallFailed):
    """The called process cannot be reached, now or for good."""


class ProcessEnded(ProcessLost):
    """The called process has ended and will not restart."""


class NoAnswer(CallFailed):
    """The call was not answered in time. It continues."""


class RemoteCall(Protocol):
    """A call in progress. Its result is that of the method. It raises `CallFailed`, or the error of
    this package that the method raised."""

    def future(self) -> Future[Any]:
        """A future of the result."""

    def wait(self, timeout_s: float | None = None) -> Any:
        """Wait for the result, at most `timeout_s` seconds. Also raises `NoAnswer`."""


class RemoteProcess(Protocol):
    """A process of the island."""

    def ask(
        self, method: str, arguments: tuple[Any, ...], done: Callable[[Any, Exception | None], None]
    ) -> None:
        """Call a method. `done` later gets the result, or the error, see `RemoteCall`."""


class References(Protocol):
    """Handles arguments that are references to values, such as Ray's ObjectRefs."""

    @property
    def advice(self) -> str:
        """Advice for the user about a reference in a place where it is not resolved."""

    def among(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
        """Whether one of these arguments is a reference."""

    def resolved(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], limit_s: float | None = None
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """The arguments, with references replaced by their values. Waits for these at most
        `limit_s` seconds. Raises `ArgumentFailed`, `TimedOut`."""

    async def resolved_async(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], limit_s: float | None = None
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Async version of `resolved`."""

    def warn_of_nested(
        self, what: str, packed: bytes, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        """Warn of references inside these arguments of the call `what`; `packed` is their
        pickle."""

    def place(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str | None:
        """Where in these arguments a reference is, for example `args[0]['frame']`; None if
        nowhere."""


class ValueStores(Protocol):
    """The citizens' stores of large values: see `wire.large_values`. The methods can be called
    by any thread, and wait for no citizen."""

    def voters(self, limit_s: float) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """The ids of the citizens that should have all values, and of those among them that answer.
        Both are empty if that cannot be found out within `limit_s` seconds."""

    def keep(
        self, ids: Sequence[str], content: Content, number: int, piece: bytes
    ) -> dict[str, RemoteCall]:
        """Send a piece to these citizens. The results say whether the value is complete there."""

    def has(self, id: str, content: Content) -> RemoteCall:
        """Whether the value is complete at this citizen."""

    def read(self, id: str, content: Content, number: int) -> RemoteCall:
        """A piece from this citizen; None if it does not have the whole value."""


class Environments(Protocol):
    """The environments that hosts can have. Methods that wait at most `limit_s` seconds for another
    process raise `CallFailed`."""

    def own(self) -> Environment:
        """The environment of this process."""

    def of_launcher(self, limit_s: float) -> Environment:
        """The environment of the coordinator."""

    def origin(self, starter: str, limit_s: float) -> Origin | None:
        """The environment of the starter with this id; None if it is gone."""

    def portable(self, runtime_env: RuntimeEnv) -> RuntimeEnv:
        """A `runtime_env` with its local requirements read, and its local files uploaded. Raises
        `InvalidArgument`."""

    def leave_starter(self, name: str, origin: Origin, override: RuntimeEnv, limit_s: float) -> str:
        """Create a starter for the actors called `name`, and return its id, also if it is late.
        `override` is the `runtime_env` of their `ray_options`. Raises `InvalidClass` if it cannot
        start."""


class Hosts(Protocol):
    """The hosts of an island's durable actors."""

    @property
    def environments(self) -> Environments | None:
        """None if the hosts run in this process."""

    @property
    def unheard_errors(self) -> list[str] | None:
        """For a test island: a list for the errors of messages."""

    def ask(
        self,
        host: str,
        method: str,
        arguments: tuple[Any, ...],
        done: Callable[[Any, Exception | None], None],
    ) -> None:
        """Call a method of the host with this id, in the event loop: see `RemoteProcess.ask`."""

    def supervise(self) -> None:
        """Tell whoever starts hosts to look at the stores. For any thread; it does not wait."""

    def knows_actor(self, handle: Any) -> bool:
        """Whether the Ray actor of this handle is, or was, one of the hosts' cluster."""

    def is_detached(self, handle: Any) -> bool:
        """Whether the Ray actor of this handle is known to outlive the process that created it."""

    def is_task(self, awaitable: Any) -> bool:
        """Whether what a step has returned is an ObjectRef."""

    def begin_task(self, function: Callable[..., Any], *args: Any) -> Any:
        """Run a function that moves a large value as a Ray task, and return its ObjectRef; None if
        the island does not know Ray."""

    def cancel_task(self, reference: Any, force: bool) -> None:
        """Cancel the task of an ObjectRef. Ray cannot interrupt a system call, so only `force` is
        sure to end it."""

    def watch_task(self, function: Any, reference: Any) -> asyncio.Task[Exception] | None:
        """If `function` has begun this Ray task in a placement group, cancel it when that is
        removed. The result is then done, and has the error for its step."""

    def now_ms(self) -> int:
        """The wall clock of hosts, in milliseconds since 1970."""

    def check_options(self, options: Mapping[str, Any]) -> None:
        """Raises `InvalidArgument` if no host could be started with these options."""


class Caller(Protocol):
    """A client's calls to one group of durable actors, which go to their hosts."""

    @property
    def busy(self) -> bool:
        """Whether a call is unanswered."""

    def unanswered(self) -> Iterable[Any]:
        """The responses of the unanswered calls."""

    def end(self, error: Exception) -> None:
        """Fail all unanswered calls with this error."""


class ArgumentFailed(Exception):
    """The task that should have produced the value of a reference failed with `error`."""

    def __init__(self, error: Exception) -> None:
        super().__init__(str(error))
        self.error = error


DISTANT_S = 0.004
"""From this network round-trip time on, a client keeps many calls in flight. Response times are
not used: they also grow under overload, which smaller batches would make worse."""


class Link(Protocol):
    """A client's connection to its island. Processes are objects whose methods are called with
    `process.method.remote(…)`, which returns a `RemoteCall`; and in an event loop with
    `process.ask`, see `RemoteProcess`."""

    island: str
    """The island's name."""

    known: Event
    """Set once `coordinator` is known to belong to this client's island."""

    round_trip_s: float = 0.0
    """The network round-trip time to `relay`, as of the last `fail_over`; 0 without a line."""

    @property
    def references(self) -> References:
        """Handles references among the arguments of calls."""

    @property
    def value_stores(self) -> ValueStores:
        """Sends and reads large values."""

    @property
    def hosts(self) -> Hosts:
        """The hosts of durable actors."""

    @property
    def credentials(self) -> Credentials:
        """The credentials for calling the island from any process. Raises `TimedOut` if the island
        does not say which founding of its name it is."""

    @property
    def coordinator(self) -> Any:
        """The island's coordinator."""

    @property
    def relay(self) -> Any:
        """The process that clients call: the coordinator, or its deputy while the coordinator is
        away."""

    def end(self) -> Exception | None:
        """The reason if no call is possible any more, because this process has lost its
        connection."""

    def check(self) -> None:
        """Raises the error that `end` returns, if any."""

    def identify(self) -> Exception | None:
        """Check whether `coordinator` belongs to this client's island. Returns the error to close
        the client with, or None; `known` may still be unset then."""

    def follow(self) -> Exception | None:
        """The coordinator has ended for good: change to the one that replaced it. Returns the error
        to close the client with, or None."""

    def switch_to(self, coordinator: Any, root: str) -> Exception | None:
        """Change to this coordinator, of an island with this root. Returns the same as `follow`."""

    def fail_over(self, silent_s: float, lost: bool) -> bool:
        """Decide whether to change to another relay. `silent_s` is how long the oldest call has
        been unanswered, and `lost` whether `relay` is known to be away. Returns whether the calls
        in progress must be repeated at the new relay."""

    async def keep_line(self, lost: Callable[[], None]) -> None:
        """Keep lines to the relays open, until the link ends. Calls
        `lost` when the coordinator seems to have ended. If this is cancelled, all connections of
        the link are closed."""

    def roster(self) -> ReplicaRoster | None:
        """The citizens that can answer reads; None if that cannot be found out now. Raises
        `ProcessEnded` if the coordinator has ended for good."""

    def citizens(self) -> tuple[str, ...]:
        """The ids of the citizens whose processes have a name; empty if that cannot be found out
        now."""

    def citizen(self, id: str) -> Any | None:
        """The process of the citizen `id`; None if there is none, or it cannot be found out now.
        Only methods that change nothing are called there: a call may be repeated."""

    def is_idle(self) -> bool:
        """Whether this process is a worker between two tasks."""

    def pinned(self) -> Link:
        """A link that stays with the present coordinator, and ends when that does."""

    def pickled(self, is_for_step: bool = False) -> tuple[Any, ...]:
        """How to pickle a client of the island, see `object.__reduce__`. Another process gets its
        own client. If that `is_for_step`, the task that gets it waits through outages."""


keep_names(__name__)  # lines send `CallFailed` as a pickle, also to earlier releases
