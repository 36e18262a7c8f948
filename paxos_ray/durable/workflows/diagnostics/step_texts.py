"""Describes the steps that a run is waiting for, for its status and for errors."""

from collections.abc import Collection
from itertools import islice
from typing import Final

from paxos_ray.durable.workflows.steps import Step
from paxos_ray.machines.actors.schema.keys import decode_key

_NAMED_STEPS: Final = 5  # a run can wait for up to 100,000 steps


def describe_steps(steps: Collection[Step], waiting_undos: Collection[str]) -> str:
    """Return a description such as "the step charge" or "3 steps (fetch, parse)".

    Steps whose keys are in `waiting_undos` are omitted because they cannot start yet.
    """
    count = len(steps) - len(waiting_undos)
    if waiting_undos:
        others = (step for step in steps if step.key not in waiting_undos)
        steps = list(islice(others, _NAMED_STEPS))
    if count != 1:
        names = dict.fromkeys(step.target.name for step in islice(steps, _NAMED_STEPS))
        return f"{count:,} steps ({', '.join(names)})"
    (only,) = steps
    listed = only.target.name
    if only.options.label:
        listed += f" {only.options.label!r}"
    if only.target.actor:
        return f"the step {listed} at the actor {decode_key(only.target.actor)!r}"
    return f"the step {listed}"
