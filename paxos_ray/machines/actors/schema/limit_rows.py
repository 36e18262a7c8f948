"""Rows and responses for a group's limits. See `rows` for the format."""

from typing import Final, NamedTuple

NO_BOUND: Final = 0
"""A sentinel for an unlimited number of runs or attempts."""

MAX_LIMITS: Final = 100
"""The maximum number of named limits per group. Part of `Feature.LIMITS`."""


PROCESSES: Final = ""
"""The pseudo-host that owns the permits of detached attempts."""

StepName = tuple[str, str, str]
"""An actor key, a run ID and a step key."""


MAX_RUNS: Final = ""
"""The reserved name of the limit on runs."""

MINUTE_MS: Final = 60_000

PlainLane = str | tuple[str, str, int]
"""A `Lane` as stored in rows. If `is_plain` is true, this is just the limit's name."""


class Lane(NamedTuple):
    """The runs or steps of one tenant and priority under a limit."""

    limit: str
    tenant: str = ""
    priority: int = 0

    @property
    def is_plain(self) -> bool:
        """Whether the lane has no tenant or priority, like all lanes below feature level 17."""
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
        """Convert to the stored format."""
        return self.limit if self.is_plain else self.key


def lane_in(plain: PlainLane) -> Lane:
    """Parse the output of `Lane.plain`."""
    return Lane(plain) if isinstance(plain, str) else Lane(*plain)


def share_of(limit: str, tenant: str) -> str:
    """Return the scope name for a tenant's use of a limit. It is never a limit's name."""
    return f"{limit}\0{tenant}"


def parts_of(scope: str) -> tuple[str, str | None]:
    """Split a scope into its limit and tenant. The tenant is None for a limit name."""
    limit, is_share, tenant = scope.partition("\0")
    return limit, tenant if is_share else None


class Request(NamedTuple):
    """A waiting step. Within a lane, the lowest `ticket` is served first."""

    lane: PlainLane
    ticket: int
    is_offered: bool = False


class Permit(NamedTuple):
    """A permit under a limit.

    Until `has_begun` is set, the attempt could start at any later time, so it counts against every
    rate period (rule "starts counted late").
    """

    lane: PlainLane
    has_begun: bool = False


class NamedRun(NamedTuple):
    """A row that is a `RunKey`."""

    key: str
    id: str


class Front(NamedTuple):
    """A tenant's first lane under a limit, and whether the tenant has capacity."""

    priority: int
    turn: int
    has_room: bool


class OldestStart(NamedTuple):
    """The `RateClock` times at which a start last counts and at which it is removed."""

    end: int
    due: int


class Bounds(NamedTuple):
    """Limits attempts or runs to `at_once` at a time and `rate` starts in any `period_ms`."""

    at_once: int = NO_BOUND
    rate: int = NO_BOUND
    period_ms: int = MINUTE_MS


def bounds_in(plain: int | tuple[int, ...], of_tenant: bool = False) -> Bounds:
    """Parse a limit's stored bounds, or its per-tenant bounds if `of_tenant` is set.

    A limit is stored as its `Bounds` fields, optionally followed by the per-tenant fields since
    `Feature.ADMISSION`. A bare number specifies only `at_once`.
    """
    fields = (plain,) if isinstance(plain, int) else plain
    width = len(Bounds._fields)
    return Bounds(*(fields[width:] if of_tenant else fields[:width]))


class PermitRow(NamedTuple):
    """A commit row for the step with key `step` in the run `id` on the actor `key`.

    If `permit` is set, the row requests an attempt under `limit`. The host chooses the permit name
    and never reuses it. With `is_detached`, it is the name of the attempt's process. Without a
    permit, the step waits for `limit`, or stops waiting if `limit` is empty.

    `is_resumed` means that the attempt replaces one that was lost with its host.
    """

    slot: int
    key: str
    id: str
    step: str
    limit: str
    permit: str = ""
    is_detached: bool = False
    is_resumed: bool = False


class Refusals(NamedTuple):
    """The permits that a commit was denied.

    Attributes:
        queued: The permits whose steps were queued.
        unknown: The permits whose limits are unknown.
        limits: The group's known limit names, if `unknown` is not empty.
    """

    queued: list[str]
    unknown: list[str]
    limits: list[str]


class LimitUse(NamedTuple):
    """A limit's `Bounds` and current usage.

    Attributes:
        running: The number of attempts or runs that count as running.
        last_minute: The number of attempts started in the last minute, for a per-minute rate.
        waiting: The number of waiting steps or runs.
    """

    at_once: int
    per_minute: int
    running: int
    last_minute: int
    waiting: int


class LimitDetails(NamedTuple):
    """The details of a limit that `LimitUse` cannot express.

    Attributes:
        bounds: The plain bounds, for `bounds_in`.
        in_period: The number of attempts or runs started within the period.
        is_stopped: Whether admission is stopped.
    """

    bounds: int | tuple[int, ...]
    in_period: int
    is_stopped: bool
