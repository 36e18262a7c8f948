"""How calls differ in a step of a workflow. A step's error is recorded for good, so a call that may
still be applied must not raise one: rule "unknown is not failed"."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from paxos_ray.machines.operations import KEYED, REGISTRY, Operation

current_step: ContextVar[Any] = ContextVar("paxos_ray step", default=None)
"""The `StepContext` of the workflow's step that is running. It gives calls their keys."""


class DefaultLimit(float):
    """A time limit in seconds that the program has not chosen. It does not hold in a step."""


def waits_through_outage() -> bool:
    """Whether the present thread or task keeps waiting while the island has no majority."""
    step = current_step.get()
    return step is not None and step.keeps_waiting()


def repeater_for(operation: Operation) -> Callable[[], bool] | None:
    """The `Response.may_repeat` of an operation that the present thread or task sends."""
    step = current_step.get()
    if step is None:
        return None
    name, method, arguments = operation
    if (name, method) == (REGISTRY, "messages.post"):
        _, method, *_ = arguments
    return step.may_repeat if method == KEYED else None
