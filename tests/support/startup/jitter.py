"""On import, makes the process's event loops and threads pause at random, as on a busy machine.

The seed is the value of `PAXOS_RAY_TEST_JITTER`, which `tests.support.jitter_plugin` sets. Nothing
imports this module without it. This module imports nothing from the tests or the package.

The package reports where a turn is stuck by reading its stack. Pauses are therefore added only to
functions that neither wait nor run other code, so no extra frame stays on a stack.
"""

import asyncio
import functools
import os
import random
import sys
import threading
from asyncio.selector_events import BaseSelectorEventLoop
from time import sleep  # bound now, because tests replace `time.sleep`

PAUSES_S = (0.001,) * 12 + (0.01,) * 6 + (0.05,) * 2 + (0.2,)
PROBABILITY = 0.02
NEW_THREAD_PROBABILITY = 0.2  # threads start rarely, and often race with their creators
SWITCH_INTERVAL_S = 0.0001

_random = random.Random()
_seed = ""
_forks = 0


def restart(seed: str) -> None:
    """Start this process's sequence of pauses from a seed."""
    global _seed, _forks
    _seed, _forks = seed, 0
    _random.seed(seed)


def _maybe_pause(probability: float = PROBABILITY) -> None:
    if _random.random() < probability:
        sleep(_random.choice(PAUSES_S))


def _pause_around(owner: type, name: str) -> None:
    """Pause before a method, which delays its effect, and after it, which delays its caller."""
    method = getattr(owner, name)

    @functools.wraps(method)
    def paused(self, *arguments, **options):
        if _has_virtual_time(self):
            return method(self, *arguments, **options)
        _maybe_pause()
        result = method(self, *arguments, **options)
        # A new thread sets an event to release its creator, just before it calls `run`.
        is_new_thread = sys._getframe(1).f_code is threading.Thread._bootstrap_inner.__code__
        _maybe_pause(NEW_THREAD_PROBABILITY if is_new_thread else PROBABILITY)
        return result

    setattr(owner, name, paused)


def _has_virtual_time(target: object) -> bool:
    """Return whether `target` is a loop with its own clock, which a pause would not advance."""
    return (
        getattr(type(target), "time", asyncio.BaseEventLoop.time) is not asyncio.BaseEventLoop.time
    )


def _count_fork() -> None:
    global _forks
    _forks += 1


restart(os.environ["PAXOS_RAY_TEST_JITTER"])
# Forks of one process, such as Ray's workers, would otherwise all pause at the same points.
os.register_at_fork(before=_count_fork, after_in_child=lambda: restart(f"{_seed} {_forks}"))
sys.setswitchinterval(SWITCH_INTERVAL_S)
_pause_around(BaseSelectorEventLoop, "_process_events")  # once in each iteration of a loop
_pause_around(asyncio.BaseEventLoop, "call_soon_threadsafe")
_pause_around(threading.Thread, "start")
_pause_around(threading.Event, "set")
_pause_around(threading.Condition, "notify")  # queues, semaphores and futures
