"""Lets an event loop continue in another thread.

asyncio lists each task with the thread that created it, and `all_tasks` looks only at the current
thread's list.
"""

import asyncio
import threading
from collections.abc import Iterable
from typing import Any

this_thread = threading.local()
"""A local whose `__dict__` identifies the current thread. Unlike an ID, that is never reused."""


def adopt_tasks(tasks: Iterable[asyncio.Task[Any]]) -> None:
    """Move tasks to the current thread's list, in order."""
    for task in tasks:
        asyncio._unregister_task(task)  # noqa: SLF001
        asyncio._register_task(task)  # noqa: SLF001
