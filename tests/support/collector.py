"""Run a finalizer in the middle of a call, as the garbage collector may."""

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
    """Return whether `action` finishes within `SOON_S`, meaning that it does not deadlock."""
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
    """Run `action`, calling `finalizer` just before the executed line with index `line`.

    Only lines in files whose paths start with a prefix in `among` count. Return the number of lines
    executed.
    """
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
