"""Detects workflow method calls that read the clock or generate random numbers.

Replay alone would miss them: a moment later, `datetime.now().hour < 12` has the same value. Also
records the calls that `effect_watch` finds.
"""

import os
import random
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import date
from threading import get_ident
from traceback import walk_stack
from types import FrameType
from typing import Any, Final

from paxos_ray.durable.runtime.diagnostics.effect_watch import effect_of, module_of, place_of
from paxos_ray.machines.classes.running_method import workflow_threads
from paxos_ray.machines.pickling.user_modules import is_user_module
from paxos_ray.system.frames import profiling

_CLOCKS: Final = ("time", "monotonic", "perf_counter", "process_time", "clock_gettime")
_NOW_BY_DEFAULT: Final = {"localtime": 0, "gmtime": 0, "ctime": 0, "asctime": 0, "strftime": 1}
"""Functions that read the clock when called with this many arguments."""

_GLOBAL_RANDOM: Final = vars(random)["_inst"]
_EXEMPT: Final = ("logging", "importlib._bootstrap", "paxos_ray.durable.transient")
"""Modules whose calls are not attributed to the workflow method."""

_NOW: Final = "context().now"
_RANDOM: Final = "context().random"


class ClockWatch:
    """Collects the nondeterministic calls made by a workflow method.

    `findings` describes calls from user code, which includes the actor's `package`.
    `has_library_calls` is true if an installed library made any.
    """

    def __init__(self, package: str) -> None:
        self._package = package
        self.findings: dict[str, None] = {}
        self.has_library_calls = False

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Watch this thread."""
        with profiling(self._on_event):
            yield

    def _on_event(self, frame: FrameType, event: str, function: Any) -> None:
        if effect := effect_of(frame, event, function, self._package):
            self.findings[effect.description] = None
        elif event == "c_call":
            if advice := _advice_for_builtin(function, frame):
                self._note(frame, function.__name__, advice)
        elif event == "call" and (advice := _advice_for_function(frame)) and frame.f_back:
            self._note(frame.f_back, frame.f_code.co_qualname, advice)

    def _note(self, caller: FrameType, name: str, advice: str) -> None:
        module, code = module_of(caller), caller.f_code
        package = module.partition(".")[0]
        if get_ident() not in workflow_threads or package == "paxos_ray":
            return
        if any(module_of(frame) in _EXEMPT for frame, _ in walk_stack(caller)):
            return
        if package == self._package or is_user_module(module):
            # A generated dataclass method.
            if code.co_qualname.startswith("__create_fn__") and caller.f_back:
                caller = caller.f_back
            place = place_of(caller)
            self.findings[f"{place} calls {name}(). Use {advice}, or make it a step"] = None
        elif package not in sys.stdlib_module_names:
            self.has_library_calls = True


def _advice_for_builtin(function: Any, caller: FrameType) -> str | None:
    owner, name = getattr(function, "__self__", None), getattr(function, "__name__", "")
    if owner is time:
        arguments = caller.f_code.co_code[caller.f_lasti + 1]  # the operand of the call
        is_clock = name.removesuffix("_ns") in _CLOCKS or _NOW_BY_DEFAULT.get(name) == arguments
        return _NOW if is_clock else None
    if name in ("now", "utcnow", "today") and isinstance(owner, type) and issubclass(owner, date):
        return _NOW
    return _RANDOM if owner is _GLOBAL_RANDOM or function is os.urandom else None


def _advice_for_function(frame: FrameType) -> str | None:
    module, name = module_of(frame), frame.f_code.co_name
    if module == "uuid" and name in ("uuid1", "uuid4", "uuid6", "uuid7"):
        return "context().uuid()"
    if module == "random":
        owner = frame.f_locals.get("self")
        has_no_seed = name == "__init__" and frame.f_locals.get("x") is None
        if has_no_seed or owner is _GLOBAL_RANDOM or isinstance(owner, random.SystemRandom):
            return _RANDOM
    return _RANDOM if module == "secrets" else None
