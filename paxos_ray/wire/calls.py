"""The methods that clients call by name on an island, wherever it runs.

Each function here declares one method: its parameters, its result and how it is routed. Calling it
builds a `Call` whose arguments the type checker has verified. Servers, relays, deputies and
gateways derive their treatment of a call from its declaration, and keep no lists of names.

The names and the order of the arguments are part of the wire format. A Ray actor cannot gain a
method, so a new call to an island on Ray must be a request (see `requests`).
"""

# mypy: disable-error-code=empty-body

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from paxos_ray.wire.requests import unknown_request_error

if TYPE_CHECKING:
    from paxos_ray.core.position import Position
    from paxos_ray.wire.large_values import Content
    from paxos_ray.wire.reports import IslandReport, Progress
    from paxos_ray.wire.settings import Autoscale, TargetSize


class Receiver(Enum):
    """The process that serves a method on Ray. An in-process server acts as the first four."""

    RELAY = auto()
    """The coordinator or a deputy, which passes the call to the leader."""
    COORDINATOR = auto()
    CITIZEN = auto()
    VALUE_STORE = auto()
    """A citizen's store of large values."""
    HOST = auto()
    GATEWAY = auto()
    """The gateway itself, which answers what a client on a node would look up."""
    OWNER = auto()
    """The process that embeds the island. Through a gateway to Ray, there is little to do."""


class Call[R](NamedTuple):
    """A method's name and arguments. Its result has the type `R`."""

    method: str
    arguments: tuple[Any, ...]


type Route = tuple[str, Callable[..., Any]]
"""A method's name and the function that serves it. See `Method.route`."""


@dataclass(frozen=True, eq=False)
class Method[**P, R]:
    """A declared method.

    Attributes:
        blocks: Whether an in-process server may block, so that an event loop must use a thread.
        is_forwarded: Whether a gateway accepts the call from its clients.
        has_deputy: Whether a deputy answers it while the coordinator is lost.
        is_long_poll: Whether it may wait for news, so that a draining gateway does not wait for it.
        carries_piece: Whether the call or its result contains a piece of a large value.
    """

    name: str
    signature: Callable[P, R]
    receiver: Receiver
    blocks: bool
    is_forwarded: bool
    has_deputy: bool = False
    is_long_poll: bool = False
    carries_piece: bool = False

    def __call__(self, *arguments: P.args, **_: P.kwargs) -> Call[R]:
        """Build a call. All parameters are positional-only."""
        return Call(self.name, arguments)

    def route(self, function: Callable[P, R | Awaitable[R]]) -> Route:
        """Pair this method with a function of the same signature, for `Routes`."""
        return self.name, function


class Routes:
    """The methods that one receiver serves."""

    def __init__(self, *routes: Route) -> None:
        self._functions = dict(routes)

    def __contains__(self, name: str) -> bool:
        return name in self._functions

    def serve(self, call: Call[Any]) -> Any:
        """Return what the call's function returns. Raises `UpgradeNeeded` if it has none."""
        if call.method not in self._functions:
            raise unknown_request_error(call.method)
        return self._functions[call.method](*call.arguments)


METHODS: Final[dict[str, Method[..., Any]]] = {}
"""The declared methods, by name."""


def _declare[**P, R](
    receiver: Receiver, *, blocks: bool, is_forwarded: bool, **traits: bool
) -> Callable[[Callable[P, R]], Method[P, R]]:
    def declare(signature: Callable[P, R]) -> Method[P, R]:
        method = Method(signature.__name__, signature, receiver, blocks, is_forwarded, **traits)
        METHODS[method.name] = method
        return method

    return declare


# -- the log ----------------------------------------------------------------------------------


@_declare(Receiver.RELAY, blocks=False, is_forwarded=True)
def open() -> bytes:
    """Open a session. Returns a sealed `SessionOpened`."""


@_declare(Receiver.RELAY, blocks=False, is_forwarded=True)
def write(body: bytes, /) -> bytes:
    """Write an entry. Returns a sealed `ClientAnswer`."""


@_declare(Receiver.RELAY, blocks=False, is_forwarded=True, has_deputy=True)
def read(queries: bytes, /) -> bytes:
    """Run queries on the leader. Returns a sealed `ClientAnswer`."""


# -- the coordinator, whose methods have the details --------------------------------------------


@_declare(Receiver.COORDINATOR, blocks=True, is_forwarded=True, has_deputy=True, is_long_poll=True)
def progress(news: int = -1, limit_s: float = 0.0, /) -> Progress:
    """Wait for a change after number `news`, and return the island's progress."""


@_declare(Receiver.COORDINATOR, blocks=True, is_forwarded=True, has_deputy=True, is_long_poll=True)
def holders(since: Position, reader_of: str | None, limit_s: float, /) -> tuple[str, ...]:
    """Wait for entries after `since`, and return the citizens that have them."""


@_declare(Receiver.COORDINATOR, blocks=True, is_forwarded=True, has_deputy=True)
def survey(digest: bool, limit_s: float, /) -> IslandReport:
    """Collect the citizens' reports."""


@_declare(Receiver.COORDINATOR, blocks=True, is_forwarded=False, has_deputy=True)
def request(name: str, fields: dict[str, Any], /) -> Any:
    """Serve a `PlainRequest`, also on a host. Its class says whether a gateway forwards it."""


@_declare(Receiver.COORDINATOR, blocks=False, is_forwarded=False)
def alive() -> int:
    """Return the coordinator's process ID once it relays calls."""


@_declare(Receiver.COORDINATOR, blocks=False, is_forwarded=False)
def found() -> None:
    """Start a new island's first citizens."""


@_declare(Receiver.COORDINATOR, blocks=False, is_forwarded=False)
def want(citizens: int, leaving: tuple[str, ...], version: int, /) -> TargetSize:
    """Set the target size, if the latest target has this `version`."""


@_declare(Receiver.COORDINATOR, blocks=False, is_forwarded=False)
def autoscale(rules: Autoscale | None, version: int, /) -> TargetSize:
    """Set the autoscaling rules, if the latest target has this `version`."""


@_declare(Receiver.COORDINATOR, blocks=False, is_forwarded=False)
def renew(ids: tuple[str | int, ...], /) -> None:
    """Replace these citizens one at a time."""


# -- citizens ---------------------------------------------------------------------------------


@_declare(Receiver.CITIZEN, blocks=True, is_forwarded=True)
def look(request: bytes, /) -> bytes:
    """Answer a sealed `QueryRequest` from this citizen's state, with a sealed `QueryAnswer`."""


@_declare(Receiver.CITIZEN, blocks=True, is_forwarded=True, is_long_poll=True)
def watch(watcher: str, requests: bytes, limit_s: float, /) -> bytes:
    """Wait for the events that match the sealed `EventRequest`s."""


@_declare(Receiver.CITIZEN, blocks=True, is_forwarded=True)
def extract(since: Position, max_entries: int, max_bytes: int, /) -> bytes:
    """Return the applied entries after `since`, as a sealed `LogExtract`."""


@_declare(Receiver.VALUE_STORE, blocks=True, is_forwarded=True)
def has_value(content: Content, /) -> bool:
    """Return whether the citizen has the whole value."""


@_declare(Receiver.VALUE_STORE, blocks=True, is_forwarded=True, carries_piece=True)
def read_piece(content: Content, number: int, /) -> bytes | None:
    """Return a piece, or None unless the citizen has the whole value."""


@_declare(Receiver.VALUE_STORE, blocks=True, is_forwarded=True, carries_piece=True)
def keep_piece(content: Content, number: int, piece: bytes, /) -> bool:
    """Store a piece, and return whether the citizen has the whole value."""


def _keep_piece_on(
    ids: Sequence[str], content: Content, number: int, piece: bytes, /
) -> dict[str, tuple[Any, Exception | None]]:
    """Store a piece on several citizens, and return each one's result and error."""


keep_piece_on = Method(keep_piece.name, _keep_piece_on, keep_piece.receiver, True, True)
"""The form of `keep_piece` that a gateway takes, so that a client uploads each piece once."""


# -- hosts ------------------------------------------------------------------------------------


@_declare(Receiver.HOST, blocks=False, is_forwarded=True)
def exchange(body: bytes, /) -> bytes:
    """Exchange calls and results. See `durable.data.protocol`."""


@_declare(Receiver.HOST, blocks=False, is_forwarded=False)
def note_waits(name: tuple[Any, ...], targets: list[Any], /) -> bool:
    """Report what a detached step waits for. Returns whether the host still wants the attempt."""


# -- gateways and owners ----------------------------------------------------------------------


@_declare(Receiver.GATEWAY, blocks=False, is_forwarded=True)
def roster() -> tuple[Any, ...] | None:
    """Return the result of `Link.roster` as a plain tuple."""


@_declare(Receiver.GATEWAY, blocks=False, is_forwarded=True)
def citizens() -> tuple[str, ...]:
    """See `Link.citizens`."""


@_declare(Receiver.GATEWAY, blocks=False, is_forwarded=True)
def voters() -> tuple[tuple[str, ...], tuple[str, ...]]:
    """See `ValueStores.voters`."""


@_declare(Receiver.OWNER, blocks=False, is_forwarded=True)
def adopt(*sessions: Position) -> None:
    """Take over the caller's sessions from an earlier connection."""


@_declare(Receiver.OWNER, blocks=False, is_forwarded=True)
def start_hosts(group: str, /) -> None:
    """Start the hosts of a group that the caller uses."""


@_declare(Receiver.OWNER, blocks=False, is_forwarded=True)
def supervise() -> None:
    """See `Hosts.supervise`."""
