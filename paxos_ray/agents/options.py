"""Options for an agent's steps, including which errors are retried."""

import inspect
from collections.abc import Mapping
from typing import Any, Final

from pydantic_ai import exceptions
from pydantic_ai.capabilities.retry_on_model_errors import TRANSIENT_MODEL_ERRORS
from pydantic_ai.durable_exec import is_non_retryable

import paxos_ray

type Options = Mapping[str, Any]
"""Arguments of `step.options`."""

METADATA_KEY: Final = "paxos_ray"

_STEP_OPTIONS: Final = inspect.signature(paxos_ray.step.options).parameters  # noqa: TID251
_FOR_TOOLS: Final = {*_STEP_OPTIONS} - {"key", "name", "by_reference"}
_IN_HOST: Final = _FOR_TOOLS - {"detached", "ray_options"}
_TRANSIENT_STATUSES: Final = frozenset((408, 429, 500, 502, 503, 504, 529))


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
