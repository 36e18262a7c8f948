"""A monotonic clock that keeps running while a user's test freezes time.

freezegun replaces `time.monotonic` in every module, and returns the real or the frozen time
depending on the call stack. A deadline computed from one and compared with the other is decades
away. Test islands, clients and hosts therefore read this clock instead. User code still sees
the frozen time.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

# The clock behind `time.monotonic`, which is CLOCK_UPTIME_RAW on macOS. Saving that function would
# not work, because this module may be imported while time is frozen.
_CLOCK_ID: int = getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC)

monotonic: Callable[[], float] = partial(time.clock_gettime, _CLOCK_ID)
"""Return the value that an unpatched `time.monotonic` would, in seconds."""

wall_time: Callable[[], float] = partial(time.clock_gettime, time.CLOCK_REALTIME)
"""Return the real `time.time`, which can jump, but also advances while the machine sleeps."""


def unfreeze(loop: AbstractEventLoop) -> AbstractEventLoop:
    """Make a new event loop's timers use the real clock, as uvloop's do, and return the loop."""
    from asyncio import BaseEventLoop

    if isinstance(loop, BaseEventLoop):
        loop.time = monotonic  # type: ignore[method-assign]
    return loop
