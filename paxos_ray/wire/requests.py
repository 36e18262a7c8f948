"""The requests that the processes of an island send to its Ray actors.

A Ray actor keeps the methods of the class with which it was first created, also when Ray restarts
it with a later release. So a release cannot add a method and rely on it. Instead, it adds a
request: a class in this module, with the request's fields and the type of its answer. Each kind of
actor takes all its requests through one method, its *entry*, and passes them to its `Handlers`.
The entries are methods that every release has had, which explains their names.

A request travels as its name and a dict of the fields that differ from their defaults. So the names
of classes and fields never change, and a later release can add a request, or a field with a
default. An actor that gets one which it does not know raises `UpgradeNeeded`, and does nothing.
Fields and answers are plain values, or types that have a tag in `tags`.

Methods of their own remain for the calls of each round and of each client's operation, which must
be fast and go by lines, and for released calls that have only one meaning.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, ClassVar, Final, Generic, NamedTuple, Self, TypedDict, TypeVar

from typing_extensions import dataclass_transform

from paxos_ray.core.position import Position
from paxos_ray.wire.environments import Origin
from paxos_ray.wire.errors import UpgradeNeeded
from paxos_ray.wire.events import Mark, Rows
from paxos_ray.wire.reports import CitizenReport, DeputyReport
from paxos_ray.wire.settings import Limits

A_co = TypeVar("A_co", covariant=True)

REQUEST: Final = "request"
"""Stands for the entry of any process where a method is called by its name, as in
`RemoteProcess.ask`. Its arguments are the fields of a `PlainRequest`."""

CITIZEN_ENTRY: Final = "answered"
"""A citizen serves these requests one at a time, in the thread of the rounds that come by Ray."""

CITIZEN_SIDE_ENTRY: Final = "portray"
"""For requests that must neither wait for a citizen's rounds nor delay them. Ray chooses the thread
by the method, so they need a second one. Their handlers may run in several threads at once."""

READ_PART: Final = "read_part"
"""The method of a citizen's lines for the `PART_REQUESTS`, see `transport.part_calls`. Its
arguments are the fields of a `PlainRequest`. Citizens of 0.14 lack it."""

PART_INTERVAL_S: Final = 0.05
"""The least time from one part of a copy to the next, if they go by Ray. Its object store then has
about 20 of them."""

COORDINATOR_ENTRY: Final = "limits"
DEPUTY_ENTRY: Final = "known"
HOST_ENTRY: Final = "waits_for"
STARTER_ENTRY: Final = "origin"

CLASSES: Final[dict[str, type[Request[Any]]]] = {}
"""The class of each request, by its name."""


class PlainRequest(NamedTuple):
    """A request as it travels: its name, and the fields that differ from their defaults."""

    name: str
    fields: dict[str, Any]


class Handler(NamedTuple):
    """The function that answers the requests of one class, see `Request.handler`."""

    request_class: type[Request[Any]]
    function: Callable[[Any], Any]


@dataclass_transform(frozen_default=True, kw_only_default=True)
class Request(Generic[A_co]):
    """A request whose answer has the type `A_co`. Each subclass is a frozen dataclass."""

    entry: ClassVar[str]
    """The method of the Ray actor that takes the request."""
    has_references: ClassVar[bool]
    """Whether the answer has Ray's references. Ray must see those, so the answer is neither sealed
    nor signed; the objects that they refer to must be."""

    def __init_subclass__(cls, entry: str, has_references: bool = False) -> None:
        super().__init_subclass__()
        cls.entry = entry
        cls.has_references = has_references
        CLASSES[cls.__name__] = dataclasses.dataclass(frozen=True, kw_only=True)(cls)

    @classmethod
    def handler(cls, function: Callable[[Self], A_co | Awaitable[A_co]]) -> Handler:
        """A row for `Handlers`. Only an async actor can have an async function."""
        return Handler(cls, function)

    def plain(self) -> PlainRequest:
        """The form in which the request travels."""
        defaults = _defaults_of(type(self))
        fields = {name: getattr(self, name) for name in defaults}
        changed = {name: value for name, value in fields.items() if value != defaults[name]}
        return PlainRequest(type(self).__name__, changed)

    def send(
        self,
        ask: Callable[[str, tuple[Any, ...], Callable[[Any, Exception | None], None]], None],
        done: Callable[[A_co | None, Exception | None], None],
    ) -> None:
        """Send the request from an event loop, by the method `ask` of a process. `done` later gets
        the answer, or else the error."""
        ask(REQUEST, tuple(self.plain()), done)


def parse_request(name: str, fields: Mapping[str, Any]) -> Request[Any]:
    """The request with this plain form. Raises `UpgradeNeeded` if it is of a later release."""
    cls = CLASSES.get(name)
    if cls is None:
        raise unknown_request_error(name)
    if unknown := sorted(fields.keys() - _defaults_of(cls).keys()):
        raise unknown_request_error(f"{name} with {', '.join(unknown)}")
    return cls(**fields)


def unknown_request_error(description: str) -> UpgradeNeeded:
    """The error for a request that the called process does not know."""
    return UpgradeNeeded(
        f"a process of the island runs a release of paxos_ray that lacks the request "
        f"{description}: install the newer package on every node, and run `paxos-ray renew`"
    )


def _defaults_of(cls: Any) -> dict[str, Any]:
    """The default of each field; `dataclasses.MISSING` for a field without one."""
    return {field.name: field.default for field in dataclasses.fields(cls)}


class Handlers:
    """The functions with which one process answers requests."""

    def __init__(self, *handlers: Handler) -> None:
        self._functions = dict(handlers)

    def answer(self, request: Request[Any]) -> Any:
        """The result of the request's handler. Raises its errors, and `UpgradeNeeded`."""
        function = self._functions.get(type(request))
        if function is None:
            raise unknown_request_error(type(request).__name__)
        return function(request)

    async def answer_async(self, request: Request[Any]) -> Any:
        """`answer`, where a handler may be async."""
        answer = self.answer(request)
        return await answer if isinstance(answer, Awaitable) else answer


# -- to a citizen: see `citizen.requests` ------------------------------------------------------


class ReportStatus(Request[CitizenReport], entry=CITIZEN_SIDE_ENTRY):
    """Asks for the citizen's part of the island's status."""

    with_digest: bool = False


class ExchangeEvents(Request[tuple[Rows, Mark]], entry=CITIZEN_SIDE_ENTRY):
    """Adds `events` to the citizen's copy. The answer has those that had arrived there after the
    mark `since`, none if that is None, and the mark for the next exchange."""

    events: Rows
    since: Mark | None


class CountReads(Request[int], entry=CITIZEN_ENTRY):
    """Asks for the number of reads that the citizen has answered without the leader."""


class ReadKeptLog(Request[bytes | None], entry=CITIZEN_ENTRY):
    """Asks for the entries after `since`, as a sealed message to the Legislator of the citizen with
    this `id` and `cookie`. The answer is None if the donor does not have them."""

    since: Position
    id: str
    cookie: str


class BeginSnapshot(Request[int], entry=CITIZEN_ENTRY):
    """Has the citizen make a snapshot of its state. The answer is the number for `FetchSnapshot`.
    If it is `streamed`, a large snapshot must be read without long pauses."""

    streamed: bool = False


class FetchSnapshot(Request[list[Any] | int], entry=CITIZEN_ENTRY, has_references=True):
    """Asks for the pieces of a snapshot. Until they are ready, the answer is a number of bytes."""

    number: int


class FetchStreamed(Request[list[Any] | None], entry=CITIZEN_ENTRY, has_references=True):
    """Asks for the pieces of the stream `key` that are ready, from the number `first` on. After the
    last piece, the answer is None."""

    key: int
    first: int


class RowsAnswer(TypedDict, total=False):
    """The fields of the `CopyPart` that a copy lacks, or else those of the `Frozen` snapshot that
    completes it."""

    part: tuple[Any, ...]
    snapshot: tuple[Any, ...]


class ReadRows(Request[RowsAnswer], entry=CITIZEN_ENTRY):
    """Asks for the rows of the state file that follow `position`, the fields of a `CopyPosition`.
    If there are none, the citizen begins a snapshot, which may be `streamed`. `with_references`, it
    also lists the large values of that snapshot."""

    position: tuple[bytes, int, int]
    with_references: bool = False
    streamed: bool = False


class ReadPages(Request[tuple[Any, ...] | None], entry=CITIZEN_ENTRY):
    """Asks for pages of the state file, see `PageRequest`. The answer has the fields of a
    `PagePart`, and is None if the citizen can only send rows."""

    ticket: bytes
    digests: tuple[bytes, ...]


PART_REQUESTS: Final[tuple[type[Request[Any]], ...]] = (ReadRows, ReadPages, FetchStreamed)
"""The requests that `READ_PART` takes. Their handlers then run in a thread for copies, and answer
with pieces instead of references."""


class WriteErasure(Request[tuple[Any, ...] | None], entry=CITIZEN_ENTRY):
    """Has the citizen remove from its state file the actors that were erased up to the position
    `awaited`; `NOTHING` stands for the latest erasure. The answer has the fields of an
    `UnwrittenErasure`, and is None if there is nothing to wait for."""

    awaited: Position


# -- to the coordinator: see `coordinator.requests` --------------------------------------------


class ReadLimits(Request[Limits], entry=COORDINATOR_ENTRY):
    """Asks for the memory limits. Some of them are for clients."""


class ReadSamples(Request[tuple[tuple[Any, ...], ...]], entry=COORDINATOR_ENTRY):
    """Asks for the fields of each `Sample` after the wall time `since`."""

    since: float


class ReadEvents(Request[Rows], entry=COORDINATOR_ENTRY):
    """Asks for all events of the island, after the `new` ones were recorded."""

    new: Rows = ()


class ReadEnvironment(Request[tuple[Any, ...]], entry=COORDINATOR_ENTRY):
    """Asks for the fields of the `Environment` of the job that has launched the island."""


class SuperviseHosts(Request[None], entry=COORDINATOR_ENTRY):
    """Has the coordinator read the stores of durable actors now, since a group may need hosts."""


# -- to the deputy, a host and a starter -------------------------------------------------------


class ReportDeputy(Request[DeputyReport], entry=DEPUTY_ENTRY):
    """Asks an idle deputy for what clients need in advance. It does not begin to relay."""


class MeasureRoundTrips(Request[dict[str, float]], entry=DEPUTY_ENTRY):
    """Asks a deputy for an upper bound of its round trip to each citizen that it can reach, in
    seconds. It does not begin to relay."""


class ReportActivity(Request[tuple[Any, ...]], entry=HOST_ENTRY):
    """Asks a host for its plain `HostActivity`; with the turns of only one actor, if its encoded
    `key` is given."""

    key: str | None = None


class ReportWaits(Request[tuple[Any, ...]], entry=HOST_ENTRY):
    """Asks a host for the plain `Awaited` of the actor with this encoded `key`."""

    key: str


class ReadOrigin(Request[Origin], entry=STARTER_ENTRY):
    """Asks a starter for the environments from which its own was made."""
