"""Warnings for steps that use another island, whose store knows nothing about their run."""

from collections.abc import Callable
from typing import Final

from paxos_ray.client.home import IslandId
from paxos_ray.durable.workflows.steps import Attempt

_OVERTAKING_ADVICE: Final = (
    "An undo waits only for work on its own island. Have the receiver record the undo, so that it "
    "ignores a call that arrives later"
)


def warn_of_overtaking(undo: Attempt, warn: Callable[[str], None]) -> None:
    """Warn if an undo is starting while earlier steps have unfinished work on another island."""
    for callees in undo.unawaited:
        for island in callees.copy().values():
            warn(
                f"the undo {undo.method} may overtake a call or run on the island {island} that an "
                f"earlier step stopped waiting for. {_OVERTAKING_ADVICE}"
            )


def warn_of_abandoning(attempt: Attempt, warn: Callable[[str], None]) -> None:
    """Warn if a detached attempt ends without a result and leaves work on another island.

    Its process cannot know whether an undo will follow, and its host does not know about the work.
    """
    if not attempt.step.options.undo:
        for island in attempt.foreign_callees.copy().values():
            warn(
                f"the step {attempt.method} stopped waiting for a call or run on the island "
                f"{island}, so an undo may overtake it. {_OVERTAKING_ADVICE}"
            )


def expired_key_warning(step: str, island: IslandId) -> str:
    """Return the warning for a call whose automatic idempotency key may have expired."""
    return (
        f"the step {step} is running again and calls the island {island}, which keeps a step's "
        "automatic idempotency keys for only a day, so the call may be applied twice. Have the "
        "receiver record an ID and ignore repeats. Once it does, pass that ID as idempotency_key "
        "to turn off this warning"
    )


def foreign_start_warning(step: str) -> str:
    """Return the warning for a step that starts a run on another island."""
    return (
        f"the step {step} starts a run on another island, so that run is not its child: it "
        "inherits no tenant or priority, cancel(children=True) does not reach it, and it can "
        "expire while the step still needs it, after which a retry starts it again. Call a plain "
        "method there that records the request's ID and starts the run"
    )
