"""Calls user code inside its class's hook. See `hosted`."""

import inspect
from collections.abc import Callable, Coroutine
from typing import Any

from paxos_ray.durable.hosted import Hook
from paxos_ray.machines.errors import InvalidClass


def call_within(hook: Hook | None, call: Callable[[], Any]) -> Any:
    """Invoke `call` inside the hook and return its result.

    If the result is a coroutine, it enters the hook when it starts, because the hook's context
    variables and thread-local values must belong to the coroutine's task.
    """
    if hook is None:
        return call()
    if inspect.iscoroutinefunction(call):
        return _await_within(hook, call)
    with _Entered(hook):
        result = call()
    return _await_within(hook, lambda: result) if inspect.iscoroutine(result) else result


async def _await_within(hook: Hook, call: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
    with _Entered(hook):
        return await call()


class _Entered:
    """Wraps a hook's context manager so that it cannot suppress exceptions.

    Otherwise, the changes made by a method that failed halfway would be committed.
    """

    def __init__(self, hook: Hook) -> None:
        self._manager = hook()

    def __enter__(self) -> None:
        if not hasattr(self._manager, "__enter__"):
            kind = type(self._manager).__name__
            raise InvalidClass(
                f"around returned a {kind}, which cannot be used in a `with` statement"
            )
        self._manager.__enter__()

    def __exit__(self, *raised: Any) -> None:
        self._manager.__exit__(*raised)
