"""How calls differ in a step of a workflow. A step's error is recorded for good, so a call that may
still be applied must not raise one: rule "unknown is not failed"."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple

from paxos_ray.machines.operations import KEYED, REGISTRY, Operation

current_step: ContextVar[Any] = ContextVar("paxos_ray step", default=None)
"""The `StepContext` of the workflow's step that is running. It gives calls their keys."""

task_of_step: ContextVar[Callable[[], bool] | None] = ContextVar("paxos_ray task", default=None)
"""Says whether the Ray task that has last got a handle from a step is still running."""

writes_of_task: ContextVar[Any] = ContextVar("paxos_ray task's writes", default=None)
"""The `WaitingWrites` of that task."""


class TaskOrigin(NamedTuple):
    """The `step` that has passed a handle to a Ray task. If the step is nothing but that task, its
    `actor` has its group and its encoded key. It `is_repeat` if an earlier attempt has run."""

    step: str
    actor: tuple[str, str] | None
    is_repeat: bool


task_origin: ContextVar[TaskOrigin | None] = ContextVar("paxos_ray task origin", default=None)
"""The origin of the task in `task_of_step`, if it matters."""


def origin_of_task() -> TaskOrigin | None:
    """The origin of the Ray task that is running, if any."""
    is_running = task_of_step.get()
    return task_origin.get() if is_running is not None and is_running() else None


class DefaultLimit(float):
    """A time limit in seconds that the program has not chosen. It does not hold in a step."""


def waits_through_outage() -> bool:
    """Whether the present thread or task keeps waiting while the island has no majority."""
    step = current_step.get()
    if step is None:
        is_running = task_of_step.get()
        return is_running is not None and is_running()
    keeps_waiting: bool = step._keeps_waiting()
    return keeps_waiting


def is_in_step() -> bool:
    """Whether the present thread or task works for a step. Unlike `waits_through_outage`, it never
    makes an attempt count as cancelled."""
    return current_step.get() is not None or waits_through_outage()


def waiting_writes() -> Any:
    """The `WaitingWrites` of the step for which the present thread or task works, or None."""
    step = current_step.get()
    if step is not None:
        return step._waiting_writes()
    is_running = task_of_step.get()
    return writes_of_task.get() if is_running is not None and is_running() else None


def repeater_for(operation: Operation) -> Callable[[], bool] | None:
    """The `Response.may_repeat` of an operation that the present thread or task sends."""
    step = current_step.get()
    if step is None:
        return None
    name, method, arguments = operation
    if (name, method) == (REGISTRY, "messages.post"):
        _, method, *_ = arguments
    return step._may_repeat if method == KEYED else None
