"""Warns when a re-executed method or step makes a change that has no automatic idempotency key.

There is no way to tell whether the earlier execution reached the same call.
"""

import logging
from collections.abc import Callable
from functools import lru_cache
from typing import Any, NamedTuple

from paxos_ray.client.steps import TaskOrigin, origin_of_task
from paxos_ray.machines.context import THREAD_ADVICE, current_context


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
    """During a re-execution, warn that this thread is about to call `callee` without `option`."""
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
    """Log a warning once from a Ray task, which has no host to log it."""
    logging.getLogger("paxos_ray").warning("%s", text)
