"""Summarizes a run's steps by name, for `runs show` and the live page."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from datetime import timedelta
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from paxos_ray import RunStep

WAITING_PHASES = "waiting for resources", "waiting for a node", "waiting for the former attempt"


class StepTotals(NamedTuple):
    """Totals for the steps that share a `name`.

    Each step is counted in exactly one of the five fields from `done` to `cancelled`. The times are
    the median and maximum durations of the completed attempts, if any.
    """

    name: str
    done: int
    running: int
    waiting: int
    failed: int
    cancelled: int
    failed_attempts: int
    typical_time: timedelta | None
    longest_time: timedelta | None


def stage_of(step: RunStep) -> str:
    """Return the `StepTotals` field that a step counts toward."""
    if step.is_waiting:
        return "waiting"
    if step.state == "running":
        return "waiting" if step.attempts[-1].phase in WAITING_PHASES else "running"
    return {"completed": "done", "failed": "failed"}.get(step.state, "cancelled")


def is_problem(step: RunStep) -> bool:
    """Return whether a step failed, was repeated, outlived cancellation, or cannot start."""
    return len(step.attempts) > 1 or any(
        each.state in ("failed", "lost", "abandoned")
        or each.is_late
        or each.phase == "waiting for a node"
        for each in step.attempts
    )


def totals_by_name(steps: Iterable[RunStep], most: int | None = None) -> list[StepTotals]:
    """Return the totals for each step name, in order of first appearance.

    If there are more than `most` names, such as when each step has a key, the last row combines the
    rest.
    """
    by_name: defaultdict[str, list[RunStep]] = defaultdict(list)
    for step in steps:
        by_name[step.name].append(step)
    groups = list(by_name.items())
    if most is not None and len(groups) > most:
        others = groups[most - 1 :]
        rest = [step for _, named in others for step in named]
        groups[most - 1 :] = [(f"({len(others):,} other names)", rest)]
    return [_totals(name, named) for name, named in groups]


def _totals(name: str, steps: list[RunStep]) -> StepTotals:
    stages = Counter(map(stage_of, steps))
    attempts = [attempt for step in steps for attempt in step.attempts]
    completed = [each for each in attempts if each.state == "completed"]
    times = [each.ended - each.began for each in completed if each.ended]
    return StepTotals(
        name,
        done=stages["done"],
        running=stages["running"],
        waiting=stages["waiting"],
        failed=stages["failed"],
        cancelled=stages["cancelled"],
        failed_attempts=sum(each.state == "failed" for each in attempts),
        typical_time=sorted(times)[(len(times) - 1) // 2] if times else None,
        longest_time=max(times, default=None),
    )
