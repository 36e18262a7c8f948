"""Plans the retry of a failed run from one of its earlier steps.

This kind of retry reruns that step and all later ones. Their calls keep their idempotency keys, so
the island returns the original responses unless the user asks for new keys. If the method has since
undone those calls, the run would continue without their effects. Only the user knows that, so a
retry that would keep such work is rejected until the user chooses.
"""

import logging
import pickle
from typing import Final, NamedTuple

from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.calling.waiters import Waiter
from paxos_ray.durable.workflows.client.kept_calls import KeptWork, find_kept
from paxos_ray.durable.workflows.journal import Version
from paxos_ray.durable.workflows.reports import (
    RunHistory,
)
from paxos_ray.machines.errors import WrongRunState
from paxos_ray.machines.values.reprs import escaped
from paxos_ray.wire.errors import (
    InvalidArgument,
)

log = logging.getLogger("paxos_ray")

_CHILD_ADVICE: Final = (
    "Retry each such child before the parent, with from_step and new_keys=True if its work was "
    "undone. Forcibly delete any child that the parent will not wait for again"
)


class RewindPlan(NamedTuple):
    """A plan to retry a run from an earlier step.

    Attributes:
        handle: The run's handle.
        step: The ID of the step to retry from.
        new_keys: Whether to use new idempotency keys, or None if the user did not choose.
        kept: The work that the retry does not repeat.
    """

    handle: object
    step: str
    new_keys: bool | None
    kept: KeptWork

    @property
    def options(self) -> bytes:
        """The retry options, which the store forwards to the run's host."""
        option = "new_keys_from" if self.new_keys else "from_step"
        return pickle.dumps(((), {option: self.step}), 5)

    @property
    def open_choice(self) -> str:
        """A description of the work that the user has yet to keep or repeat, or "" if none."""
        kept = self.kept
        texts = []
        if self.new_keys is None and kept.calls:
            texts.append(
                "these calls were already made and will not be made again with the same keys: "
                f"{escaped(kept.calls)}. If the method undid them, pass new_keys=True (--new-keys) "
                "to repeat them"
            )
        if self.new_keys is None and kept.children:
            texts.append(
                f"the work of its failed children counts as done: {escaped(kept.children)}. "
                f"{_CHILD_ADVICE}"
            )
        advice = ". If that work still stands, pass new_keys=False (--same-keys)"
        return ". Also, ".join(texts) + advice if texts else ""

    def warn(self) -> None:
        """Log the work that counts as done, once the store has accepted the retry."""
        kept = self.kept
        if self.open_choice:  # an earlier release started the run
            log.warning("%r is being retried, but %s", self.handle, self.open_choice)
        if kept.undos and kept.before_undos:
            log.warning(
                "%r goes back past the undo %s, but keeps %s. If any of that work was undone, "
                "the run continues without it. To redo the work, go back to a point before it",
                self.handle,
                escaped(kept.undos),
                escaped(kept.before_undos),
            )


async def plan_rewind(
    waiter: Waiter,
    run: RunName,
    handle: object,
    history: RunHistory,
    name: str,
    new_keys: bool | None,
) -> RewindPlan:
    """Plan a retry from the step with the given name or ID.

    Raises:
        InvalidArgument: The run does not have exactly one such step, or `new_keys` is needed.
        WrongRunState: New keys would not repeat all of the work.
    """
    ids = [step.id for step in history.steps if name in (step.name, step.id)]
    if len(ids) != 1:
        raise InvalidArgument(
            f"{handle!r} has {len(ids):,} steps named {name!r}, so it was not retried. "
            "Pass the id of one, from run.steps() or `paxos-ray runs show --json`"
        )
    kept = await find_kept(waiter, run, ids[0])
    if new_keys and kept.children:
        raise WrongRunState(
            f"{handle!r} was not retried, because new keys would not repeat the work of "
            f"its failed children: {escaped(kept.children)}. {_CHILD_ADVICE}"
        )
    plan = RewindPlan(handle, ids[0], new_keys, kept)
    if plan.open_choice and kept.version >= Version.CHOSEN_KEYS:
        raise InvalidArgument(f"{handle!r} was not retried, because {plan.open_choice}")
    return plan
