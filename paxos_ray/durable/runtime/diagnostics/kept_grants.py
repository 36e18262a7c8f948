"""Warns when a step returns while holding something owned by its process's session."""

from collections.abc import Callable
from typing import Final

from paxos_ray.durable.workflows.journal import RESULT, Entry
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.handles.step_grants import end_step

_EXCLUDE_RUNS: Final = (
    "Hold it in a `with` block within one step. To keep other runs out for several steps, move "
    "those steps into a workflow of one actor and call it as a step: a run occupies its actor"
)
_GRANTS: Final = {  # object kind -> (what the step holds, advice)
    "lock": ("a lock", _EXCLUDE_RUNS),
    "election": ("the leadership of an election", _EXCLUDE_RUNS),
    "semaphore": (
        "permits of a semaphore",
        "Hold them in a `with` block within one step, or use step.options(limit=…). To cover "
        "several steps, move them into a workflow of a group with max_runs and call it as a step",
    ),
    "queue": (
        "an item of a queue",
        "Handle it within one step, in `with queue.taking() as item`. For longer work, start a "
        "run in that block, with a run_id derived from item.id",
    ),
    "barrier": ("a place at a barrier", "Call wait, or enter and exit within one step"),
    "map": ("an ephemeral key", "Put the key without ephemeral, and delete it in a later step"),
}
_IN_HOST: Final = (
    "the host, not to the run, so a release or a restart frees it while the run continues"
)
_IN_PROCESS: Final = "the step's process, not to the run, so it is freed as soon as the step ends"


def warn_of_kept_grants(attempt: Attempt, outcome: Entry, warn: Callable[[str], None]) -> None:
    """Warn about the grants that a successful attempt still holds.

    For failed attempts, see `ActorContext._let_grants_expire`.
    """
    kinds = end_step(attempt.context)
    for kind in kinds if outcome.kind == RESULT else ():
        grant, remedy = _GRANTS.get(kind, (f"a grant of a {kind}", "Release it within the step"))
        owner = _IN_PROCESS if attempt.is_detached else _IN_HOST
        warn(
            f"the step {attempt.method} returned while holding {grant}. What a step holds belongs "
            f"to {owner}. {remedy}"
        )
