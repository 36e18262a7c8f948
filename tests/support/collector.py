"""Run a finalizer in the middle of a call, as the garbage collector may."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

import paxos_ray

SOON_S = 30.0
PACKAGE = str(Path(paxos_ray.__file__).parent)


def ends(action: Callable[[], object]) -> bool:
    """Whether `action` returns within `SOON_S`, so that it does not wait for itself."""
    thread = threading.Thread(target=action, daemon=True)
    thread.start()
    thread.join(SOON_S)
    return not thread.is_alive()


def comes_in_between(
    line: int,
    action: Callable[[], object],
    finalizer: Callable[[], object],
    among: tuple[str, ...] = (PACKAGE, threading.__file__),
) -> int:
    """Run `action`, and call `finalizer` before the line with the index `line`. Only lines of files
    whose paths begin with one of `among` are counted. Returns how many `action` executed."""
    passed = 0

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal passed
        if not frame.f_code.co_filename.startswith(among):
            return None
        if event == "line":
            if passed == line:
                finalizer()
            passed += 1
        return trace

    def run() -> None:
        sys.settrace(trace)
        try:
            action()
        finally:
            sys.settrace(None)

    assert ends(run), f"it hangs at line {line}"
    return passed
