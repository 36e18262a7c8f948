"""Retention types shared by programs, hosts and the store. See `turns.retention`."""

from math import inf
from typing import Final, NamedTuple

KEEP_RUNS: Final = "keep_runs_s"
KEEP_FAILED_RUNS: Final = "keep_failed_runs_s"
KEEP_IDLE_ACTORS: Final = "keep_idle_actors_s"

DEFAULT_KEEP_S: Final = {KEEP_RUNS: 86_400.0, KEEP_FAILED_RUNS: inf, KEEP_IDLE_ACTORS: inf}


class Override(NamedTuple):
    """A retention period set without the class while deployment `version` was current."""

    keep_s: float
    version: int


class RetentionSummary(NamedTuple):
    """The status of one retention period.

    Attributes:
        keep_s: The period that applies now.
        planned_s: The period that will apply once the current deployment succeeds.
        inherited_s: The value for the next deployment if it does not specify this period, or None
            to omit the field.
        deleted: The number of runs or actors deleted under this setting.
    """

    keep_s: float
    planned_s: float
    inherited_s: float | None
    deleted: int
