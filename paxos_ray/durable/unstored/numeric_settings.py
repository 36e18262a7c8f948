"""Keeps the decimal context and torch's gradient mode from leaking between turns, runs and steps.

The decimal context is a context variable, so each of them already starts with its own. torch keeps
its mode per thread, and a host's threads and shared event loops serve many actors. Whatever runs
user code therefore goes through a `GradientMode`, at least once the program has imported torch.

Code that runs only once, such as a constructor, must leave these settings as it found them.
Otherwise, the first call would compute different results than later ones.
"""

import decimal
import sys
from collections.abc import Callable
from contextvars import ContextVar, copy_context
from typing import Any, Final, NamedTuple

from paxos_ray.machines.errors import InvalidClass

TORCH: Final = "torch"

_AUTOCAST_DEVICES: Final = "cpu", "cuda", "mps", "xpu"


class GradientMode:
    """The gradient mode of one turn, run or step, which behaves as if it had its own thread."""

    _has_gradients = True
    _is_inference = False
    _autocasts: tuple[tuple[str, Any], ...] = ()  # leaving `inference_mode` also resets these

    def run[T](self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
        """Call a function in this mode, keep its changes to the mode, and restore the thread's."""
        torch = _imported_torch()
        if torch is None:
            try:
                return function(*args, **kwargs)
            finally:
                if (torch := _imported_torch()) is not None:
                    self._read(torch)
        with torch.inference_mode(self._is_inference):
            torch.set_grad_enabled(self._has_gradients)
            for device, dtype in self._autocasts:
                torch.set_autocast_enabled(device, True)
                torch.set_autocast_dtype(device, dtype)
            try:
                return function(*args, **kwargs)
            finally:
                self._read(torch)

    def _read(self, torch: Any) -> None:
        self._has_gradients = torch.is_grad_enabled()
        self._is_inference = torch.is_inference_mode_enabled()
        devices = filter(torch.is_autocast_enabled, _AUTOCAST_DEVICES)
        self._autocasts = tuple((device, torch.get_autocast_dtype(device)) for device in devices)


gradient_mode: Final[ContextVar[GradientMode | None]] = ContextVar(
    "paxos_ray gradient mode", default=None
)
"""The mode that all tasks of the current turn or step use in a shared event loop."""


def call_in_own_mode(callback: Callable[..., object], /, *args: Any) -> None:
    """Run a shared event loop's callback in the gradient mode of its turn or step."""
    (gradient_mode.get() or GradientMode()).run(callback, *args)


def call_isolated[T](function: Callable[..., T], /, *args: Any) -> T:
    """Call a function, and discard its changes to the decimal context and the gradient mode."""
    variables = copy_context()
    variables.run(decimal.setcontext, variables.run(decimal.getcontext).copy())
    return variables.run(GradientMode().run, function, *args)


class Settings(NamedTuple):
    """The settings that affect a computation's results."""

    decimals: tuple[object, ...]
    gradients: tuple[bool, bool]


def current_settings() -> Settings:
    """Return the current thread's settings."""
    context = decimal.getcontext()
    limits = context.prec, context.Emin, context.Emax, context.clamp
    gradients = True, False
    if TORCH in sys.modules and (torch := _imported_torch()) is not None:
        gradients = torch.is_grad_enabled(), torch.is_inference_mode_enabled()
    return Settings((*limits, context.rounding, context.traps.copy()), gradients)


def check_settings(before: Settings, subject: str) -> None:
    """Raise `InvalidClass` if `subject`, which does not run in every turn, changed the settings."""
    after = current_settings()
    if after.decimals != before.decimals:
        raise InvalidClass(
            f"{subject} leaves the decimal context changed, but every call starts with the "
            "default one. Compute inside `with decimal.localcontext(...)` in each method instead"
        )
    if after.gradients != before.gradients:
        raise InvalidClass(
            f"{subject} leaves torch's gradient mode changed, but every call starts with "
            "gradients enabled. Use `with torch.no_grad()` in each method instead"
        )


def _imported_torch() -> Any:
    """Return torch, unless the program does not use it or is still importing it."""
    torch = sys.modules.get(TORCH)
    return (
        torch if hasattr(torch, "set_grad_enabled") and hasattr(torch, "inference_mode") else None
    )
