"""`Limit`, and the validation and encoding of a group's limits."""

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from math import inf
from typing import Final, NamedTuple, Self

from paxos_ray.durable.data.later_fields import gains_fields
from paxos_ray.machines.actors.calls import Change, Store, change_of
from paxos_ray.machines.actors.schema.limit_rows import (
    MAX_LIMITS,
    MINUTE_MS,
    NO_BOUND,
    Bounds,
    bounds_in,
)
from paxos_ray.machines.standard.rate_clock import MAX_PERIOD_S, MIN_PERIOD_S
from paxos_ray.machines.values.checks import Duration, integer, seconds, text
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.wire.errors import InvalidArgument

_MAX_NAME_LENGTH: Final = 80
_MAX_BOUND: Final = 1 << 60


@gains_fields
@dataclass(frozen=True, slots=True, kw_only=True)
class Limit:
    """A concurrency and rate limit that applies across all of a group's hosts.

    A limit applies to the steps that name it in `step.options(limit=...)`, or to the group's runs
    if it is passed as `max_runs`. Every argument defaults to None, which means unlimited.

    Args:
        at_once: The maximum number of concurrent attempts.
        per_minute: Shorthand for a `rate` with a period of 60 seconds.
        rate: The maximum number of attempts that start within any window of `period_s`.
        period_s: The window for `rate`, in seconds, from 1 ms to 366 days.
        each_tenant: A `Limit` that applies to each tenant, within the overall limit. Runs without a
            tenant share one such limit.

    Raises:
        InvalidArgument: A value or a combination of values is invalid.

    Example:
        ```python
        class Page:
            @paxos_ray.workflow
            async def translate(self, text):
                return await paxos_ray.step.options(limit="api")(str.upper, text)

        pages = island.actors("pages", Page, limits={"api": paxos_ray.Limit(at_once=10)})
        print(pages[1].translate("rope"))  # ROPE
        ```

    #### Queue order

    The lowest priority number is served first. Within a priority, tenants are served round-robin,
    and each tenant's work in order of arrival. A priority therefore waits as long as a lower number
    has work that is allowed to start. A retry after an error goes to the back of the queue.

    #### What counts as running

    An attempt counts until its function exits, even after a timeout or cancellation, or until its
    host's process is gone. There are two exceptions. An unreachable host counts as gone. And
    because Ray cannot kill a Ray actor's method, such a method counts only until 5 seconds after
    its `grace_s`.

    A step that calls a durable actor or waits for a run counts only while it is waiting. The work
    it waits for continues if the step is cancelled or its host dies or is replaced. The next host
    puts the step at the front of the queue, but another run's step may have taken its capacity by
    then.

    A step holds its capacity while it waits for another run, so do such waiting in a step without a
    limit. If the awaited run has been queued for the step's own limit for 30 seconds, an alarm
    names both.

    #### Rate limits

    A rate allows bursts: all of its attempts can start at the same time, and the next ones one
    period later. The period begins when an attempt finishes or has run for 0.2 seconds (1 second if
    it is detached). For a run, it begins on admission. The period may last 2% longer, because
    starts that are close together are counted as a batch. A detached step counts as running while
    it waits for resources, and a waiting Ray task also counts as started. A limit counts starts
    only while it has a rate.

    #### Downtime and clock changes

    A period keeps elapsing while the island is down. Unless the leader restarts on the same
    machine, the first minute does not count, so node clocks may differ by up to a minute. A clock
    that jumps further ahead looks like downtime and ends the current period that much earlier.
    Setting a clock back has no effect, and neither does undoing that change within a day. A
    restored island knows only the starts recorded in its backup.

    #### Changing a limit

    A new `Limit` replaces all of the old one's values, so `Limit()` lifts a limit. Lowering a limit
    does not stop work that has already started.
    """

    at_once: int | None = None
    per_minute: int | None = None
    rate: int | None = None
    period_s: Duration | None = None
    each_tenant: Limit | None = None

    def __post_init__(self) -> None:
        if (self.rate is None) != (self.period_s is None):
            raise InvalidArgument("rate and period_s go together, as in Limit(rate=5, period_s=1)")
        if self.rate is not None and self.per_minute is not None:
            raise InvalidArgument("a Limit has one rate: pass per_minute, or rate and period_s")
        for name in ("at_once", "per_minute", "rate"):
            if (value := getattr(self, name)) is not None:
                object.__setattr__(self, name, _bound(name, value) or None)
        if self.period_s is not None:
            period_s = seconds("period_s", self.period_s)
            if not MIN_PERIOD_S <= period_s <= MAX_PERIOD_S:
                raise InvalidArgument(f"period_s must be from 1 ms to 366 days, not {period_s!r} s")
            object.__setattr__(self, "period_s", period_s if self.rate else None)
        share: object = self.each_tenant
        if share is not None and not (isinstance(share, Limit) and share.each_tenant is None):
            raise InvalidArgument(
                "each_tenant must be a Limit with no each_tenant of its own, such as "
                f"Limit(at_once=10), not {share!r}"
            )

    def __repr__(self) -> str:
        values = {each.name: getattr(self, each.name) for each in fields(self)}
        given = [f"{name}={value!r}" for name, value in values.items() if value is not None]
        return f"Limit({', '.join(given)})"


class GivenLimits(NamedTuple):
    """The limits passed to `IslandActors.actors`, in the store's format."""

    max_runs: int | Fields | None
    limits: dict[str, Fields | None]

    @classmethod
    def checked(cls, max_runs: object, limits: object) -> Self | None:
        """Validate the arguments, or return None if neither is set. Raises `InvalidArgument`."""
        if max_runs is None and limits is None:
            return None
        limits = {} if limits is None else limits
        if not isinstance(limits, Mapping):
            raise InvalidArgument(
                f'limits must be a dict like {{"model": Limit(at_once=20)}}, not {limits!r}'
            )
        if sum(limit is not None for limit in limits.values()) > MAX_LIMITS:
            raise InvalidArgument(f"a group of actors can have at most {MAX_LIMITS} limits")
        bounds = {check_name(name): _plain(name, limit) for name, limit in limits.items()}
        return cls(_plain_max_runs(max_runs), bounds)

    def operation(self, group: str, is_declared: bool) -> Change[None]:
        """See `LimitMethods.set_bounds`."""
        return change_of(group, Store.set_bounds, self.max_runs, self.limits, is_declared)


def limit_in(plain: int | Fields) -> Limit:
    """Decode a limit from the store's format. See `bounds_in`."""
    of_tenant = _limit_with(bounds_in(plain, of_tenant=True))
    whole = _limit_with(bounds_in(plain))
    return whole if of_tenant == Limit() else replace(whole, each_tenant=of_tenant)


def _limit_with(bounds: Bounds) -> Limit:
    at_once = bounds.at_once or None
    if not bounds.rate or bounds.period_ms == MINUTE_MS:
        return Limit(at_once=at_once, per_minute=bounds.rate or None)
    return Limit(at_once=at_once, rate=bounds.rate, period_s=bounds.period_ms / 1000)


def check_name(name: object) -> str:
    """Validate and return a limit name. Raises `InvalidArgument`."""
    checked = text("the name of a limit", name)
    if not (0 < len(checked) <= _MAX_NAME_LENGTH and checked.isprintable()):
        raise InvalidArgument(
            f"the name of a limit must have 1 to {_MAX_NAME_LENGTH} printable characters"
        )
    if checked == "max_runs":
        raise InvalidArgument(
            "max_runs is the limit on runs: pass it as a separate argument, not as a step limit"
        )
    return checked


def _plain(name: str, limit: object) -> Fields | None:
    if limit is None:
        return None
    if not isinstance(limit, Limit):
        raise InvalidArgument(
            f"the limit {name!r} must be a Limit, such as paxos_ray.Limit(at_once=20), not "
            f"{limit!r}"
        )
    whole = _bounds_of(limit)
    of_tenant = _bounds_of(limit.each_tenant or Limit())
    if of_tenant == Bounds() and whole.period_ms == MINUTE_MS:
        return tuple(whole)
    return *whole, *of_tenant


def _plain_max_runs(max_runs: object) -> int | Fields | None:
    if not isinstance(max_runs, Limit):
        return None if max_runs is None else _bound("max_runs", max_runs)
    whole = _bounds_of(max_runs)
    of_tenant = _bounds_of(max_runs.each_tenant or Limit())
    return (*whole, *of_tenant) if whole.rate or of_tenant != Bounds() else whole.at_once


def _bounds_of(limit: Limit) -> Bounds:
    at_once = limit.at_once or NO_BOUND
    if limit.rate is None:
        return Bounds(at_once, limit.per_minute or NO_BOUND)
    return Bounds(at_once, limit.rate, round(1000 * seconds("period_s", limit.period_s)))


def _bound(name: str, value: object) -> int:
    if isinstance(value, float) and value == inf:
        return NO_BOUND
    return min(integer(name, value, 1), _MAX_BOUND)
