"""How calls behave differently inside a workflow step.

A step's error is recorded permanently, so a call that may still be applied must not raise one. See
the rule "unknown is not failed".
"""

import logging
from collections.abc import Callable
from contextvars import Context, ContextVar, copy_context
from functools import lru_cache
from typing import Any, NamedTuple

from paxos_ray.machines.context import THREAD_ADVICE, current_context
from paxos_ray.machines.operations import KEYED, REGISTRY, Operation

current_step: ContextVar[Any] = ContextVar("paxos_ray step", default=None)
"""The `StepContext` of the running workflow step, which assigns idempotency keys to calls."""

task_of_step: ContextVar[Callable[[], bool] | None] = ContextVar("paxos_ray task", default=None)
"""Reports whether the Ray task that most recently received a step's handle is still running."""

writes_of_task: ContextVar[Any] = ContextVar("paxos_ray task's writes", default=None)
"""The `WaitingWrites` of the task in `task_of_step`."""

lenders: dict[int, Context] = {}
"""The variables of running methods and steps, by the `id` of their reference to the client."""


class TaskOrigin(NamedTuple):
    """Describes the step that passed a handle to a Ray task.

    Attributes:
        step: The step's name.
        actor: The actor's group and encoded key, if the step consists only of the task.
        is_repeat: Whether an earlier attempt has run.
    """

    step: str
    actor: tuple[str, str] | None
    is_repeat: bool


task_origin: ContextVar[TaskOrigin | None] = ContextVar("paxos_ray task origin", default=None)
"""The origin of the task in `task_of_step`, if relevant."""


def origin_of_task() -> TaskOrigin | None:
    """Return the origin of the running Ray task, if any."""
    is_running = task_of_step.get()
    return task_origin.get() if is_running is not None and is_running() else None


class DefaultLimit(float):
    """A timeout in seconds that the program did not set explicitly. It is ignored in a step."""


def waits_through_outage() -> bool:
    """Return whether the current thread or task keeps waiting while the island has no majority."""
    step = current_step.get()
    if step is None:
        is_running = task_of_step.get()
        return is_running is not None and is_running()
    keeps_waiting: bool = step._keeps_waiting()
    return keeps_waiting


def is_in_step() -> bool:
    """Return whether the current thread or task is running on behalf of a step.

    Unlike `waits_through_outage`, this never causes an attempt to count as cancelled.
    """
    return current_step.get() is not None or waits_through_outage()


def waiting_writes() -> Any:
    """Return the `WaitingWrites` of the current thread's or task's step, or None."""
    step = current_step.get()
    if step is not None:
        return step._waiting_writes()
    is_running = task_of_step.get()
    return writes_of_task.get() if is_running is not None and is_running() else None


def repeater_for(operation: Operation) -> Callable[[], bool] | None:
    """Return the `Response.may_repeat` for an operation sent by the current thread or task."""
    step = current_step.get()
    if step is None:
        return None
    name, method, arguments = operation
    if (name, method) == (REGISTRY, "messages.post"):
        _, method, *_ = arguments
    return step._may_repeat if method == KEYED else None


def lend[C](client: C) -> C:
    """Return a reference to a client that remembers the current context variables.

    A thread does not inherit context variables, so its calls would get no idempotency keys. The
    handles from `context().island` therefore have their own reference to the client, by which they
    find the variables of the code that obtained them, as long as that code is running.

    Keep the reference until you have passed it to `take_back`.
    """
    reference = object.__new__(type(client))
    reference.__dict__ = client.__dict__  # a distinct object that shares all state
    lenders[id(reference)] = copy_context()
    return reference


def take_back(reference: Any) -> None:
    """Make a reference from `lend` an ordinary client."""
    lenders.pop(id(reference), None)


def lent_variables(client: Any) -> Context | None:
    """Return the variables to make a call in, or None to use the current ones."""
    variables = lenders.get(id(client)) if current_context.get() is None else None
    return None if variables is None else variables.copy()


class Repeat(NamedTuple):
    """A method or step that is being re-executed on the host that owns `client`."""

    name: str
    is_step: bool
    client: object
    warn: Callable[[str], None]


repeats: dict[object, Repeat] = {}
"""The methods and steps being re-executed in this process, keyed by context. Usually empty."""


def is_repeating(client: Any) -> bool:
    """Return whether this thread's calls may have been made before."""
    return _current_repeat(client) is not None


def warn_of_repeat(client: Any, callee: str, option: str = "idempotency_key") -> None:
    """During a re-execution, warn that this thread is about to call `callee` without `option`.

    Call this for a change that has no automatic idempotency key. There is no way to tell whether
    the earlier execution reached the same call.
    """
    repeat = _current_repeat(client)
    risk = f"calls {callee} without {option}, so the call may be applied twice"
    if isinstance(repeat, TaskOrigin):
        log_once(
            f"the step {repeat.step} is running again, and its Ray task {risk}. Pass the task an "
            f"ID to use as {option}, or make the call in the step itself"
        )
    elif repeat is not None and current_context.get() is None:
        repeat.warn(
            f"while {repeat.name} is running again, a thread without a context {risk}. "
            f"{THREAD_ADVICE}"
        )
    elif repeat is not None:
        repeat.warn(
            f"{repeat.name} may be running again, and {risk}. Use send, or "
            "options(idempotency_key=…) with a key derived from context().call_id"
        )


def _current_repeat(client: Any) -> Repeat | TaskOrigin | None:
    """Return the re-execution that this thread may belong to, if any.

    A thread without a context could belong to any method or step on its host.
    """
    if (context := current_context.get()) is not None:
        repeat = repeats.get(context)
        return None if repeat is None or repeat.is_step else repeat  # a step's calls get keys
    if (origin := origin_of_task()) is not None:
        return origin if origin.is_repeat else None
    return next((each for each in repeats.copy().values() if each.client is client.core), None)


@lru_cache(maxsize=1_000)
def log_once(text: str) -> None:
    """Log a warning once, from code that has no host to do that, such as a Ray task."""
    logging.getLogger("paxos_ray").warning("%s", text)
