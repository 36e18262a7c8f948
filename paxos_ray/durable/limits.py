"""`Limit`, and how programs set the limits of a group."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple, Self

from paxos_ray.machines.actors.schema.limit_rows import MAX_LIMITS, NO_BOUND, Bounds
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.values.checks import integer, text
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.wire.errors import InvalidArgument

_MAX_NAME_LENGTH: Final = 80
_MAX_BOUND: Final = 1 << 60


@dataclass(frozen=True, slots=True, kw_only=True)
class Limit:
    """A limit on the steps that name it in `step.options(limit=...)`, in all hosts of a group. At
    most `at_once` attempts run, and at most `per_minute` begin within any 60 s. None is no bound.
    Raises `InvalidArgument`.

    An attempt counts until its function has ended, also after a timeout or a cancellation; or until
    its host's process is gone. There are two exceptions. A host that cannot be reached counts as
    gone. And Ray cannot kill the method of a Ray actor, so that counts only until 5 s after its
    `grace_s`.

    A step that calls a durable actor, or waits for a run, counts only while it waits. That work
    goes on if the step is cancelled, or if its host dies or is replaced. The next host puts the
    step first in the queue, but a step of another run may have taken its room by then.

    A rate allows bursts: `per_minute` attempts can begin at once, and the next ones a minute later.
    That minute begins when an attempt has ended, or has run for a second. A detached step counts as
    running while it waits for resources, and a Ray task even counts as begun.

    An attempt after an error joins the end of the queue. A step keeps its place while it waits
    for another run, so wait in a step without a limit. If such a run has been queued for the step's
    own limit for 30 s, an alarm names both.

    A new `Limit` replaces both bounds of the old one, so `Limit()` lifts a limit. A lower limit
    stops nothing that has begun."""

    at_once: int | None = None
    per_minute: int | None = None

    def __post_init__(self) -> None:
        for name in ("at_once", "per_minute"):
            if (value := getattr(self, name)) is not None:
                object.__setattr__(self, name, _bound(name, value) or None)


class GivenLimits(NamedTuple):
    """What a program has passed to `IslandActors.actors`, as the store takes it."""

    max_runs: int | None
    limits: dict[str, Fields | None]

    @classmethod
    def checked(cls, max_runs: object, limits: object) -> Self | None:
        """None if it has passed neither. Raises `InvalidArgument`."""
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
        return cls(None if max_runs is None else _bound("max_runs", max_runs), bounds)

    def operation(self, group: str, is_declared: bool) -> Operation:
        """See `LimitMethods.set_limits`."""
        return group, "actors.set_limits", (*self, is_declared)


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
    return tuple(Bounds(limit.at_once or NO_BOUND, limit.per_minute or NO_BOUND))


def _bound(name: str, value: object) -> int:
    if isinstance(value, float) and value == inf:
        return NO_BOUND
    return min(integer(name, value, 1), _MAX_BOUND)
