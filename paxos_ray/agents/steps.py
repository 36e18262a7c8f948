"""Keys and options for an agent's steps, and the environment in which the steps run.

The options include which errors are retried.
"""

import asyncio
import inspect
import json
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import Executor, Future
from hashlib import blake2b
from typing import Any, Final

from pydantic_ai import Agent, exceptions
from pydantic_ai.capabilities.retry_on_model_errors import TRANSIENT_MODEL_ERRORS
from pydantic_ai.durable_exec import durable_unit_scope, is_non_retryable, model_error_retry_after

import paxos_ray

MAX_RETRY_AFTER_S: Final = 3_600.0

type Options = Mapping[str, Any]
"""Arguments of `step.options`."""

METADATA_KEY: Final = "paxos_ray"

_STEP_OPTIONS: Final = inspect.signature(paxos_ray.step.options).parameters  # noqa: TID251
_FOR_TOOLS: Final = {*_STEP_OPTIONS} - {"key", "name", "by_reference"}
_IN_HOST: Final = _FOR_TOOLS - {"detached", "ray_options"}
_TRANSIENT_STATUSES: Final = frozenset((408, 429, 500, 502, 503, 504, 529))


def current[C: paxos_ray.ActorContext](kind: type[C]) -> C | None:
    """Return the caller's context if it is of this kind, or None."""
    try:
        return paxos_ray.context(kind)
    except paxos_ray.NoContext:
        return None


def key_of(*parts: str | None) -> str:
    """Return a step key.

    Keys are stored in journals, so changing the algorithm or the parts pauses open runs.
    """
    return blake2b(json.dumps(parts).encode(), digest_size=16).hexdigest()


async def in_step[T](body: Callable[[], Awaitable[T]], _watched: object = None) -> T:
    """Run Pydantic AI code as a step on a host.

    Hosts and test islands report mutations of `_watched`, as they do for any step argument.
    """
    try:
        with durable_unit_scope(), Agent.using_thread_executor(_StepThreads()):
            return await body()
    except Exception as error:
        pause_s = model_error_retry_after(error, maximum=MAX_RETRY_AFTER_S)
        if pause_s is not None:
            paxos_ray.context(paxos_ray.StepContext).retry_after(pause_s)
        raise


class _StepThreads(Executor):
    """Runs synchronous tools in the host's threads, which a cancelled run waits for."""

    def submit[T](self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        work = asyncio.to_thread(function, *args, **kwargs)
        return asyncio.run_coroutine_threadsafe(work, asyncio.get_running_loop())


def checked(subject: str, options: object, may_detach: bool = False) -> Options:
    """Validate and copy user-supplied options, if any. Raises `InvalidArgument`."""
    if options is None:
        return {}
    if not isinstance(options, Mapping):
        raise paxos_ray.InvalidArgument(
            f'{subject} must be a dict like {{"attempts": 3}}, not {options!r}'
        )
    allowed = _FOR_TOOLS if may_detach else _IN_HOST
    for name in options:
        if name not in allowed:
            raise paxos_ray.InvalidArgument(
                f"{subject} does not accept {name!r}; valid options: {', '.join(sorted(allowed))}"
            )
    paxos_ray.step.options(**options)
    return dict(options)


def _is_transient(error: BaseException) -> bool:
    if isinstance(error, exceptions.ModelHTTPError):
        if error.provider_retry_hint is False:
            return False
        # Pydantic AI's own models raise categorized subclasses.
        has_category = type(error) is not exceptions.ModelHTTPError
        if not has_category:
            return error.status_code in _TRANSIENT_STATUSES
    return isinstance(error, (*TRANSIENT_MODEL_ERRORS, paxos_ray.TimedOut))


def _may_succeed_later(error: BaseException) -> bool:
    return not is_non_retryable(error)


MODEL_DEFAULTS: Final[Options] = {"attempts": 3, "pause_s": 1, "retry_on": _is_transient}
TOOL_DEFAULTS: Final[Options] = {"retry_on": _may_succeed_later}
LISTING_DEFAULTS: Final[Options] = {"attempts": 3, "pause_s": 1, **TOOL_DEFAULTS}
"""Options for listing what a toolset offers, which is safe to retry."""
