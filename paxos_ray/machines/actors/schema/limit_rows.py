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


class Request(NamedTuple):
    """A step that waits. The lowest `ticket` is served first."""

    limit: str
    ticket: int
    is_offered: bool = False


class Permit(NamedTuple):
    """Until it is known that its attempt `has_begun`, that may begin at any later time. So it takes
    room in each minute: rule "starts counted late"."""

    limit: str
    has_begun: bool = False


class Bounds(NamedTuple):
    """So many attempts may run `at_once`, and so many may begin `per_minute`. Only the simulator
    has another `minute_ms`."""

    at_once: int = NO_BOUND
    per_minute: int = NO_BOUND
    minute_ms: int = 60_000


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
    begun in the `last_minute` if it has a rate, and the steps or runs that are `waiting`."""

    at_once: int
    per_minute: int
    running: int
    last_minute: int
    waiting: int
