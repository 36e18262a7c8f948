"""`Limit`, and how programs set the limits of a group."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from math import inf
from typing import Final, NamedTuple, Self

from paxos_ray.client.client import Client
from paxos_ray.durable.data.later_fields import gains_fields
from paxos_ray.machines.actors.calls import Change, Store, change_of
from paxos_ray.machines.actors.schema.limit_rows import (
    MAX_LIMITS,
    MINUTE_MS,
    NO_BOUND,
    Bounds,
    bounds_in,
)
from paxos_ray.machines.values.checks import Duration, integer, seconds, text
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.wire.errors import InvalidArgument

_MAX_NAME_LENGTH: Final = 80
_MAX_BOUND: Final = 1 << 60
_MIN_PERIOD_S: Final = 0.001
_MAX_PERIOD_S: Final = 366 * 86_400


@gains_fields
@dataclass(frozen=True, slots=True, kw_only=True)
class Limit:
    """A limit on the steps that name it in `step.options(limit=...)`, in all hosts of a group; or,
    as `max_runs`, on its runs. None is no bound. Raises `InvalidArgument`.

    ```python
    class Page:
        @paxos_ray.workflow
        async def translate(self, text):
            return await paxos_ray.step.options(limit="api")(str.upper, text)

    pages = island.actors("pages", Page, limits={"api": paxos_ray.Limit(at_once=10)})
    print(pages[1].translate("rope"))  # ROPE
    ```

    - `at_once`: the most attempts that run.
    - `rate`, `period_s`: the most that begin within any such period, from 1 ms to 366 days.
    - `per_minute`: short for a `rate` with a period of 60 s.
    - `each_tenant`: a `Limit` for each tenant, within the whole. Runs without one share a bound.

    The lowest priority is served first, its tenants in turn, and each tenant in the order of
    arrival. So a priority waits for as long as a lower number has work that may begin.

    An attempt counts until its function has ended, also after a timeout or a cancellation; or until
    its host's process is gone. There are two exceptions. A host that cannot be reached counts as
    gone. And Ray cannot kill the method of a Ray actor, so that counts only until 5 s after its
    `grace_s`.

    A step that calls a durable actor, or waits for a run, counts only while it waits. That work
    goes on if the step is cancelled, or if its host dies or is replaced. The next host puts the
    step first in the queue, but a step of another run may have taken its room by then.

    A rate allows bursts: all its attempts can begin at once, and the next ones a period later. That
    period begins when an attempt has ended, or has run for 0.2 s (a detached one: 1 s); for a run,
    when it is admitted. It may last 2 % longer, because close starts are counted together. A
    detached step counts as running while it waits for resources, and a Ray task even counts as
    begun. A limit counts starts only while it has a rate.

    A period goes on while the island is down, except for the first minute. So the clocks of the
    nodes may differ by a minute. A clock that is set further ahead looks like downtime, and ends
    the current period that much earlier. Setting a clock back has no effect, and neither has
    undoing that within a day. A restored island knows only the starts in its backup.

    An attempt after an error joins the end of the queue. A step keeps its place while it waits
    for another run, so wait in a step without a limit. If such a run has been queued for the step's
    own limit for 30 s, an alarm names both.

    A new `Limit` replaces all bounds of the old one, so `Limit()` lifts a limit. A lower limit
    stops nothing that has begun."""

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
            if not _MIN_PERIOD_S <= period_s <= _MAX_PERIOD_S:
                raise InvalidArgument(f"period_s must be from 1 ms to 366 days, not {period_s!r} s")
            object.__setattr__(self, "period_s", period_s if self.rate else None)
        share: object = self.each_tenant
        if share is not None and not (isinstance(share, Limit) and share.each_tenant is None):
            raise InvalidArgument(
                f"each_tenant must be like Limit(at_once=10), without an each_tenant, not {share!r}"
            )

    def __repr__(self) -> str:
        values = {each.name: getattr(self, each.name) for each in fields(self)}
        given = [f"{name}={value!r}" for name, value in values.items() if value is not None]
        return f"Limit({', '.join(given)})"


class GivenLimits(NamedTuple):
    """What a program has passed to `IslandActors.actors`, as the store takes it."""

    max_runs: int | Fields | None
    limits: dict[str, Fields | None]

    @classmethod
    def checked(cls, max_runs: object, limits: object) -> Self | None:
        """The limits that a program has passed; None if it has passed neither. Raises
        `InvalidArgument`."""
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

    def operation(self, client: Client, group: str, is_declared: bool) -> Change[None]:
        """See `LimitMethods.set_bounds`."""
        return change_of(group, Store.set_bounds, self.max_runs, self.limits, is_declared)


def limit_in(plain: int | Fields) -> Limit:
    """The limit that the store has in this form: see `bounds_in`."""
    of_tenant = _limit_with(bounds_in(plain, of_tenant=True))
    whole = _limit_with(bounds_in(plain))
    return whole if of_tenant == Limit() else replace(whole, each_tenant=of_tenant)


def _limit_with(bounds: Bounds) -> Limit:
    at_once = bounds.at_once or None
    if not bounds.rate or bounds.period_ms == MINUTE_MS:
        return Limit(at_once=at_once, per_minute=bounds.rate or None)
    return Limit(at_once=at_once, rate=bounds.rate, period_s=bounds.period_ms / 1000)


def check_name(name: object) -> str:
    """The name of a limit. Raises `InvalidArgument`."""
    checked = text("the name of a limit", name)
    if not (0 < len(checked) <= _MAX_NAME_LENGTH and checked.isprintable()):
        raise InvalidArgument(
            f"the name of a limit must have 1 to {_MAX_NAME_LENGTH} printable characters"
        )
    if checked == "max_runs":
        raise InvalidArgument("max_runs is the limit on runs: pass it beside the limits on steps")
    return checked


def _plain(name: str, limit: object) -> Fields | None:
    if limit is None:
        return None
    if not isinstance(limit, Limit):
        raise InvalidArgument(
            f"the limit {name!r} must be like paxos_ray.Limit(at_once=20), not {limit!r}"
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
