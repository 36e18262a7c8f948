"""The `retry_on` step option.

Evaluating it runs user code, so the host does so without holding its lock.
"""

from collections.abc import Callable
from inspect import iscoroutinefunction
from typing import Any

from paxos_ray.machines.errors import format_error
from paxos_ray.wire.errors import InvalidArgument

type RetryOn = type[BaseException] | tuple[type[BaseException], ...] | Callable[[Any], object]


def checked_retry_on(retry_on: Any) -> Any:
    """Return `retry_on` unchanged. Raises `InvalidArgument` unless it is a `RetryOn`."""
    if isinstance(retry_on, type | tuple):
        classes = retry_on if isinstance(retry_on, tuple) else (retry_on,)
        is_valid = all(isinstance(cls, type) and issubclass(cls, BaseException) for cls in classes)
    else:
        is_valid = callable(retry_on) and not iscoroutinefunction(retry_on)
    if not is_valid:
        raise InvalidArgument(
            "retry_on takes an exception class, a tuple of them, or a non-async function that "
            "receives the exception and returns whether to retry"
        )
    return retry_on


def no_retry_reason(retry_on: RetryOn, error: BaseException) -> str | None:
    """Return None if an error should be retried, or else a suffix for its message."""
    try:
        return None if _should_retry(retry_on, error) else ""
    except BaseException as fault:  # noqa: BLE001 - the step's own error matters more
        return f"\nThe step is not tried again, since retry_on has raised {format_error(fault)}"


def _should_retry(retry_on: RetryOn, error: BaseException) -> bool:
    if isinstance(retry_on, type | tuple) and isinstance(error, retry_on):
        return True
    if isinstance(error, BaseExceptionGroup):
        return all(_should_retry(retry_on, each) for each in error.exceptions)
    return not isinstance(retry_on, type | tuple) and bool(retry_on(error))
