"""The rows and answers that concern the limits of a group. See `rows` for their form."""

from __future__ import annotations

from typing import Final, NamedTuple

NO_BOUND: Final = 0
"""In place of a number of runs or attempts."""

MAX_LIMITS: Final = 100
"""The most named limits of one group. It is part of `Feature.LIMITS`."""


PROCESSES: Final = ""
"""In place of a host, as the owner of the permits of detached attempts."""

StepName = tuple[str, str, str]
"""The key of an actor, the id of its run, and the key of a step."""


MAX_RUNS: Final = ""
"""In place of the name of a limit, for that on runs."""

MINUTE_MS: Final = 60_000

PlainLane = str | tuple[str, str, int]
"""A `Lane` as rows have it. One that `is_plain` is the name of its limit."""


class Lane(NamedTuple):
    """The runs or steps of one tenant and priority under a limit."""

    limit: str
    tenant: str = ""
    priority: int = 0

    @property
    def is_plain(self) -> bool:
        """Whether the lane has neither a tenant nor a priority, as all have below feature level
        17."""
        return not (self.tenant or self.priority)

    @property
    def key(self) -> tuple[str, str, int]:
        """The lane's fields as a plain tuple."""
        return self.limit, self.tenant, self.priority

    @property
    def share(self) -> str:
        """See `share_of`."""
        return share_of(self.limit, self.tenant)

    def plain(self) -> PlainLane:
        """The lane as it is stored."""
        return self.limit if self.is_plain else self.key


def lane_in(plain: PlainLane) -> Lane:
    """The inverse of `Lane.plain`."""
    return Lane(plain) if isinstance(plain, str) else Lane(*plain)


def share_of(limit: str, tenant: str) -> str:
    """The name under which one tenant's use of a limit is counted. No limit has such a name."""
    return f"{limit}\0{tenant}"


def parts_of(scope: str) -> tuple[str, str | None]:
    """The limit and the tenant of a share. The name of a limit has no tenant."""
    limit, is_share, tenant = scope.partition("\0")
    return limit, tenant if is_share else None


class Request(NamedTuple):
    """A step that waits. In its lane, the lowest `ticket` is served first."""

    lane: PlainLane
    ticket: int
    is_offered: bool = False


class Permit(NamedTuple):
    """A permit of a limit. Until it is known that its attempt `has_begun`, that may begin at any
    later time. So it takes room in each period of a rate: rule "starts counted late"."""

    lane: PlainLane
    has_begun: bool = False


class NamedRun(NamedTuple):
    """A row that is a `RunKey`."""

    key: str
    id: str


class Front(NamedTuple):
    """The first of a tenant's lanes under a limit, and whether its own bounds have room."""

    priority: int
    turn: int
    has_room: bool


class OldestStart(NamedTuple):
    """The last time at which a start counts, and that of its removal, by the `RateClock`."""

    end: int
    due: int


class Bounds(NamedTuple):
    """The number of attempts or runs that may run `at_once`, and the `rate` of those that may begin
    within any `period_ms`."""

    at_once: int = NO_BOUND
    rate: int = NO_BOUND
    period_ms: int = MINUTE_MS


def bounds_in(plain: int | tuple[int, ...], of_tenant: bool = False) -> Bounds:
    """A limit is stored as the fields of its `Bounds`, and from `Feature.ADMISSION` on perhaps
    those of each tenant after them. A number stands for `at_once` alone."""
    fields = (plain,) if isinstance(plain, int) else plain
    width = len(Bounds._fields)
    return Bounds(*(fields[width:] if of_tenant else fields[:width]))


class PermitRow(NamedTuple):
    """A row of a commit, about the `step` with this key in the run `id` of the actor `key`.

    If it names a `permit`, an attempt is to begin under this `limit`. The host chooses that name,
    and never uses it again; for an attempt that `is_detached`, it is the name of its process.
    Otherwise the step waits for the `limit`, or no longer waits if that is empty.

    An attempt `is_resumed` if it replaces one that was lost with its host."""

    slot: int
    key: str
    id: str
    step: str
    limit: str
    permit: str = ""
    is_detached: bool = False
    is_resumed: bool = False


class Refusals(NamedTuple):
    """The permits that a commit has not got: those whose steps are `queued`, and those whose limits
    are `unknown`. If there are such, `limits` has the names that the group knows."""

    queued: list[str]
    unknown: list[str]
    limits: list[str]


class LimitUse(NamedTuple):
    """A limit's `Bounds`, the attempts or runs that count as `running`, the attempts that have
    begun in the `last_minute` if it has such a rate, and the steps or runs that are `waiting`."""

    at_once: int
    per_minute: int
    running: int
    last_minute: int
    waiting: int


class LimitDetails(NamedTuple):
    """The facts that a `LimitUse` cannot say: the plain `bounds` for `bounds_in`, the number of
    attempts or runs that have begun `in_period`, and whether admission `is_stopped`."""

    bounds: int | tuple[int, ...]
    in_period: int
    is_stopped: bool
