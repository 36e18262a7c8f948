"""Isolates each use of a private Ray API, so that a change in Ray breaks only that use."""

import sys
from collections.abc import Callable
from functools import wraps
from inspect import iscoroutinefunction
from typing import Any, Final, cast

from paxos_ray.system.logs import log
from paxos_ray.wire.errors import UnsupportedRay

TESTED_RAY: Final = "2.61"

_API_CHANGE_ERRORS: Final = (
    ImportError,
    AttributeError,
    TypeError,
)  # a changed module, name or signature


def unsupported_ray(purpose: str, cause: object) -> UnsupportedRay:
    """Build the error for a missing private Ray API. An example `purpose` is "find log files"."""
    version = getattr(sys.modules.get("ray"), "__version__", "")
    return UnsupportedRay(
        f"paxos_ray cannot {purpose} with Ray {version} ({cause}). It is tested with Ray "
        f"{TESTED_RAY}: install that version, or a newer paxos_ray"
    )


def uses_private_ray[F: Callable[..., Any]](
    purpose: str, fallback: Callable[..., object] | None = None
) -> Callable[[F], F]:
    """Decorate a function that depends on a private Ray API.

    If the API has changed, the function raises `UnsupportedRay`. Given a `fallback`, it instead
    warns once and calls the fallback with the same arguments.
    """
    has_warned = False

    def fail(error: Exception, args: tuple[Any, ...]) -> object:
        nonlocal has_warned
        if fallback is None:
            raise unsupported_ray(purpose, error) from error
        if not has_warned:
            has_warned = True
            log.warning("%s. Continuing without this feature", str(unsupported_ray(purpose, error)))
        return fallback(*args)

    def decorate(function: F) -> F:
        def guarded(*args: Any) -> Any:
            try:
                return function(*args)
            except _API_CHANGE_ERRORS as error:
                return fail(error, args)

        async def guarded_async(*args: Any) -> Any:
            try:
                return await function(*args)
            except _API_CHANGE_ERRORS as error:
                return fail(error, args)

        return cast(F, wraps(function)(guarded_async if iscoroutinefunction(function) else guarded))

    return decorate
