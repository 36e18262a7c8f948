"""The times of retention, as programs, hosts and the store share them: see `turns.retention`."""

from __future__ import annotations

from math import inf
from typing import Final, NamedTuple

KEEP_RUNS: Final = "keep_runs_s"
KEEP_FAILED_RUNS: Final = "keep_failed_runs_s"
KEEP_IDLE_ACTORS: Final = "keep_idle_actors_s"

DEFAULT_KEEP_S: Final = {KEEP_RUNS: 86_400.0, KEEP_FAILED_RUNS: inf, KEEP_IDLE_ACTORS: inf}


class Override(NamedTuple):
    """A time that was set without the class, while the deployment of this `version` was current."""

    keep_s: float
    version: int


class RetentionSummary(NamedTuple):
    """One time of retention.

    - `keep_s`: the time that applies now.
    - `planned_s`: the time that applies once the current deployment has succeeded.
    - `inherited_s`: the field of a next deployment that is not given this time; None for no field.
    - `deleted`: the number of runs or actors that it has deleted.
    """

    keep_s: float
    planned_s: float
    inherited_s: float | None
    deleted: int
