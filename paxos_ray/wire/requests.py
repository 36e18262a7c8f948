"""The requests that an island's processes send to its Ray actors.

A Ray actor keeps the methods of the class that it was originally created with, even after Ray
restarts it on a later release. A release therefore cannot add a method and rely on it. Instead, it
adds a request: a class in this module that declares the request's fields and response type. Each
kind of actor receives all its requests through one method, its *entry*, and dispatches them to its
`Handlers`. The entries reuse methods that exist in every release, which explains their names.

A request is sent as its name and a dict of the fields that differ from their defaults. Class and
field names must therefore never change, but a later release can add a request, or a field with a
default. An actor that receives an unknown request or field raises `UpgradeNeeded` and does nothing.
Fields and responses must be plain values or types that have a tag in `fields`.

Two kinds of calls keep dedicated methods: the per-round and per-operation calls, which must be fast
and are sent over lines, and previously released calls that have only one meaning.
"""

import dataclasses
from collections.abc import Awaitable, Callable, Mapping
from typing import (
    Any,
    ClassVar,
    Final,
    NamedTuple,
    Self,
    TypedDict,
    dataclass_transform,
)

from paxos_ray.core.position import Position
from paxos_ray.wire.environments import Origin
from paxos_ray.wire.errors import UpgradeNeeded
from paxos_ray.wire.events import Mark, Rows
from paxos_ray.wire.reports import CitizenReport, DeputyReport, RayAddress
from paxos_ray.wire.settings import Limits

REQUEST: Final = "request"
"""An alias for any process's entry, for calling methods by name as in `RemoteProcess.ask`.

Its arguments are the fields of a `PlainRequest`.
"""

CITIZEN_ENTRY: Final = "answered"
"""A citizen serves these requests serially, on the thread that handles rounds sent via Ray."""

CITIZEN_SIDE_ENTRY: Final = "portray"
"""The entry for requests that must neither wait for a citizen's rounds nor delay them.

Ray picks the thread based on the method, so these requests need a separate one. Their handlers may
run concurrently on several threads.
"""

READ_PART: Final = "read_part"
"""The line method that serves `PART_REQUESTS` on a citizen. See `transport.part_calls`.

Its arguments are the fields of a `PlainRequest`.
"""

PART_INTERVAL_S: Final = 0.05
"""The minimum interval between the parts of a copy that is sent via Ray.

At this rate, Ray's object store holds about 20 parts.
"""

COORDINATOR_ENTRY: Final = "limits"
DEPUTY_ENTRY: Final = "known"
HOST_ENTRY: Final = "waits_for"
STARTER_ENTRY: Final = "origin"

CLASSES: Final[dict[str, type[Request[Any]]]] = {}
"""Request classes by name."""


class PlainRequest(NamedTuple):
    """A request's wire form: its name and the fields that differ from their defaults."""

    name: str
    fields: dict[str, Any]


class Handler(NamedTuple):
    """The function that handles one class of requests. See `Request.handler`."""

    request_class: type[Request[Any]]
    function: Callable[[Any], Any]


@dataclass_transform(frozen_default=True, kw_only_default=True)
class Request[A]:
    """A request whose response type is `A`. Each subclass is a frozen dataclass."""

    entry: ClassVar[str]
    """The Ray actor method that receives the request."""
    has_references: ClassVar[bool]
    """Whether the response contains Ray object references.

    Ray must be able to see them, so the response is neither sealed nor signed. The referenced
    objects must be sealed and signed instead.
    """
    is_forwarded: ClassVar[bool]
    """Whether a gateway accepts the request from its clients. Those to a citizen serve backups."""
    has_deputy: ClassVar[bool]
    """Whether a deputy answers it for the coordinator, which it can only if nothing changes."""

    def __init_subclass__(
        cls,
        entry: str,
        has_references: bool = False,
        is_forwarded: bool = False,
        has_deputy: bool = False,
    ) -> None:
        super().__init_subclass__()
        cls.is_forwarded = is_forwarded
        cls.has_deputy = has_deputy
        cls.entry = entry
        cls.has_references = has_references
        CLASSES[cls.__name__] = dataclasses.dataclass(frozen=True, kw_only=True)(cls)

    @classmethod
    def handler(cls, function: Callable[[Self], A | Awaitable[A]]) -> Handler:
        """Pair this class with a function for `Handlers`. Async functions need an async actor."""
        return Handler(cls, function)

    def plain(self) -> PlainRequest:
        """Return the request's wire form."""
        defaults = _defaults_of(type(self))
        fields = {name: getattr(self, name) for name in defaults}
        changed = {name: value for name, value in fields.items() if value != defaults[name]}
        return PlainRequest(type(self).__name__, changed)

    def send(
        self,
        ask: Callable[[str, tuple[Any, ...], Callable[[Any, Exception | None], None]], None],
        done: Callable[[A | None, Exception | None], None],
    ) -> None:
        """Send the request from an event loop, using a process's `ask` method.

        `done` is called later with either the response or the error.
        """
        ask(REQUEST, tuple(self.plain()), done)


def parse_request(name: str, fields: Mapping[str, Any]) -> Request[Any]:
    """Parse a request's wire form. Raises `UpgradeNeeded` if it is from a later release."""
    cls = CLASSES.get(name)
    if cls is None:
        raise unknown_request_error(name)
    if unknown := sorted(fields.keys() - _defaults_of(cls).keys()):
        raise unknown_request_error(f"{name} with {', '.join(unknown)}")
    return cls(**fields)


def unknown_request_error(description: str) -> UpgradeNeeded:
    """Build the error for a request that the receiving process does not recognize."""
    return UpgradeNeeded(
        f"a process of the island runs a release of paxos_ray that lacks the request "
        f"{description}: install the newer package on every node, and run `paxos-ray renew`"
    )


def _defaults_of(cls: Any) -> dict[str, Any]:
    """Return each field's default, or `dataclasses.MISSING` if it has none."""
    return {field.name: field.default for field in dataclasses.fields(cls)}


class Handlers:
    """One process's request handlers."""

    def __init__(self, *handlers: Handler) -> None:
        self._functions = dict(handlers)

    def answer(self, request: Request[Any]) -> Any:
        """Call the request's handler, or raise `UpgradeNeeded` if it has none.

        The handler's errors propagate.
        """
        function = self._functions.get(type(request))
        if function is None:
            raise unknown_request_error(type(request).__name__)
        return function(request)

    async def answer_async(self, request: Request[Any]) -> Any:
        """Call `answer`, and await the result if the handler is async."""
        answer = self.answer(request)
        return await answer if isinstance(answer, Awaitable) else answer


# -- to a citizen: see `citizen.requests` ------------------------------------------------------


class ReportStatus(Request[CitizenReport], entry=CITIZEN_SIDE_ENTRY):
    """Asks for the citizen's part of the island's status."""

    with_digest: bool = False


class ExchangeEvents(Request[tuple[Rows, Mark]], entry=CITIZEN_SIDE_ENTRY):
    """Merges `events` into the citizen's event list.

    The response contains the events that had reached the citizen after the mark `since` (none if
    `since` is None), and the mark for the next exchange.
    """

    events: Rows
    since: Mark | None


class ProbeProcess(Request[bool], entry=CITIZEN_SIDE_ENTRY):
    """Asks whether the process at a gRPC address responds to the citizen."""

    address: RayAddress


class ClaimActing(Request[bool], entry=CITIZEN_SIDE_ENTRY):
    """Asks a voter to let only this `deputy` act for the coordinator, for this many `seconds`.

    The response is False if the voter has already granted that to another deputy.
    """

    deputy: str
    seconds: float


class CountReads(Request[int], entry=CITIZEN_ENTRY):
    """Asks how many reads the citizen has served without the leader."""


class ReadKeptLog(Request[bytes | None], entry=CITIZEN_ENTRY):
    """Asks a donor for the entries after `since`.

    The response is a sealed message for the Legislator of the citizen with this `id` and `cookie`,
    or None if the donor does not have the entries.
    """

    since: Position
    id: str
    cookie: str


class BeginSnapshot(Request[int], entry=CITIZEN_ENTRY):
    """Asks the citizen to snapshot its state.

    The response is the number to pass to `FetchSnapshot`. With `streamed`, a large snapshot must be
    read without long pauses.
    """

    streamed: bool = False


class FetchSnapshot(
    Request[list[Any] | int], entry=CITIZEN_ENTRY, has_references=True, is_forwarded=True
):
    """Asks for a snapshot's pieces. Until they are ready, the response is a byte count."""

    number: int


class FetchStreamed(
    Request[list[Any] | None], entry=CITIZEN_ENTRY, has_references=True, is_forwarded=True
):
    """Asks for the available pieces of stream `key`, starting at index `first`.

    After the last piece, the response is None.
    """

    key: int
    first: int


class RowsAnswer(TypedDict, total=False):
    """The fields of either a copy's next `CopyPart` or the `Frozen` snapshot that completes it."""

    part: tuple[Any, ...]
    snapshot: tuple[Any, ...]


class ReadRows(Request[RowsAnswer], entry=CITIZEN_ENTRY, is_forwarded=True):
    """Asks for the state file rows after `position`, given as the fields of a `CopyPosition`.

    If there are none, the citizen starts a snapshot, which may be `streamed`. If `with_references`
    is set, it also lists the snapshot's large values.
    """

    position: tuple[bytes, int, int]
    with_references: bool = False
    streamed: bool = False


class ReadPages(Request[tuple[Any, ...] | None], entry=CITIZEN_ENTRY):
    """Asks for state file pages. See `PageRequest`.

    The response contains the fields of a `PagePart`, or is None if the citizen can only send rows.
    """

    ticket: bytes
    digests: tuple[bytes, ...]


PART_REQUESTS: Final[tuple[type[Request[Any]], ...]] = (ReadRows, ReadPages, FetchStreamed)
"""The requests that `READ_PART` accepts.

When called that way, their handlers run on a thread dedicated to copying and return pieces instead
of references.
"""


class WriteErasure(Request[tuple[Any, ...] | None], entry=CITIZEN_ENTRY, is_forwarded=True):
    """Asks the citizen to remove erased actors from its state file.

    This covers erasures up to the position `awaited`, where `NOTHING` means the latest erasure. The
    response contains the fields of an `UnwrittenErasure`, or is None if there is nothing to wait
    for.
    """

    awaited: Position


class ReadValueParts(Request[list[bytes]], entry=CITIZEN_SIDE_ENTRY):
    """Asks for parts of the large value with these `Content` fields, by offset and length.

    The response is empty unless the citizen has the value. The caller must verify the parts.
    """

    content: tuple[Any, ...]
    spans: tuple[tuple[int, int], ...]


class ArchiveValue(Request[str], entry=CITIZEN_SIDE_ENTRY):
    """Asks the citizen to archive the large value with these `Content` fields, if it is on duty.

    The value need not be referenced yet. Repeat the request while the response is `PENDING`.
    """

    ARCHIVED: ClassVar = "archived"
    NO_ARCHIVE: ClassVar = "no archive"
    PENDING: ClassVar = "pending"

    content: tuple[Any, ...]


class KeepLevel(Request[None], entry=CITIZEN_SIDE_ENTRY):
    """Asks the citizen to keep the island at this feature `level`, or to stop that if it is 0."""

    level: int


# -- to the coordinator: see `coordinator.requests` --------------------------------------------


class ReadLimits(Request[Limits], entry=COORDINATOR_ENTRY, is_forwarded=True, has_deputy=True):
    """Asks for the memory limits, some of which apply to clients."""


class ReadSamples(
    Request[tuple[tuple[Any, ...], ...]],
    entry=COORDINATOR_ENTRY,
    is_forwarded=True,
    has_deputy=True,
):
    """Asks for the fields of each `Sample` after the wall-clock time `since`."""

    since: float


class ReadEvents(Request[Rows], entry=COORDINATOR_ENTRY, is_forwarded=True, has_deputy=True):
    """Records the `new` events, and then asks for all of the island's events."""

    new: Rows = ()


class ReadEnvironment(Request[tuple[Any, ...]], entry=COORDINATOR_ENTRY, has_deputy=True):
    """Asks for the `Environment` fields of the job that launched the island."""


class SuperviseHosts(Request[None], entry=COORDINATOR_ENTRY):
    """Asks the coordinator to read the durable actor stores now, since a group may need hosts."""


class CountPlaces(Request[int], entry=COORDINATOR_ENTRY, is_forwarded=True):
    """Asks how many hosts with these Ray options fit on the cluster, or into its free resources."""

    resources: dict[str, float]
    accelerator_type: str | None
    label_selector: dict[str, str]
    only_free: bool


class Briefing(TypedDict):
    """What the deputy must know in advance to act for the coordinator.

    Attributes:
        news: The coordinator's change counter.
        node: The ID of the coordinator's node.
        voters: The IDs of the voters.
        hosts: The gRPC address of each running host, by ID.
    """

    news: int
    node: str
    voters: tuple[str, ...]
    hosts: dict[str, RayAddress]


BRIEFING_INTERVAL_S: Final = 0.5


class BriefDeputy(Request[Briefing], entry=COORDINATOR_ENTRY):
    """Asks for a briefing after the change numbered `news`, or after `BRIEFING_INTERVAL_S`."""

    news: int


class RaiseLevel(Request[int | None], entry=COORDINATOR_ENTRY):
    """Asks the coordinator to stop keeping the feature level and to raise it.

    The response is the new level, or None if the caller must ask again because a citizen did not
    respond or the citizens are changing.
    """


# -- to the deputy, a host and a starter -------------------------------------------------------


class ReportDeputy(Request[DeputyReport], entry=DEPUTY_ENTRY):
    """Asks an idle deputy for the details that clients need in advance, without activating it."""


class MeasureRoundTrips(Request[dict[str, float]], entry=DEPUTY_ENTRY):
    """Asks a deputy for an upper bound on its round-trip time to each reachable citizen.

    Times are in seconds. The request does not make the deputy start relaying.
    """


class AskDeputy(Request[Any], entry=DEPUTY_ENTRY):
    """Asks a deputy to answer a read-only call to the coordinator's `method`, or a `REQUEST`.

    Unless the deputy is acting for a lost coordinator, it answers only what any relay can: `read`,
    and `progress` without arguments, whose callers need just the government and its live citizens.
    It forwards a `survey` without digests and the requests that only read, if it can reach the
    coordinator. The response to other queries is None.
    """

    method: str
    arguments: tuple[Any, ...]


class ReportActivity(Request[tuple[Any, ...]], entry=HOST_ENTRY, is_forwarded=True):
    """Asks a host for its `HostActivity`, as a plain tuple.

    If an encoded `key` is given, only that actor's turns are included.
    """

    key: str | None = None


class ReportWaits(Request[tuple[Any, ...]], entry=HOST_ENTRY, is_forwarded=True):
    """Asks a host for the plain `Awaited` of the actor with this encoded `key`.

    By default, the response lists only waits that can prove a deadlock. With `is_complete`, it also
    lists waits for replies and output, and the waits of undo steps.

    With `stopped_in`, it instead describes the cancelled attempts of the run with that ID: its ID
    is empty if none is still running, and it lists no waits while any does work of its own.
    """

    key: str
    is_complete: bool = False
    stopped_in: str = ""


class ReadOrigin(Request[Origin], entry=STARTER_ENTRY):
    """Asks a starter for the environments that its own was derived from."""
