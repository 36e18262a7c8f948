"""Measures and tunes this process's CPU and memory use on each operating system. See `system`."""

import os
import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

from paxos_ray import system

_USABLE_MEMORY = 0.95  # above this fraction, Ray kills processes by default
_CGROUP_FILES = (  # cgroup v2 and v1: directory, limit file, usage file and stat prefix
    ("", "memory.max", "memory.current", ""),
    ("memory", "memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
)
_HUGE_PAGE_BYTES = 1 << 21
_MADV_HUGEPAGE, _MADV_COLLAPSE = 14, 25
_REUSED_BUFFER_BYTES = 16 << 20


def usable_cores() -> int:
    """Return the number of CPU cores this process may use. The machine may have more."""
    return os.process_cpu_count() or 1


def thread_clock() -> int:
    """Return an identifier for the calling thread, for use with `thread_time_s`."""
    thread = threading.get_ident()
    return time.pthread_getcpuclockid(thread) if hasattr(time, "pthread_getcpuclockid") else thread


def thread_time_s(clock: int) -> float | None:
    """Return a thread's CPU time, or None if it has exited or the time is unavailable."""
    try:
        return time.clock_gettime(clock) if hasattr(time, "pthread_getcpuclockid") else None
    except OSError:
        return None


def resident_bytes() -> int | None:
    """Return this process's resident memory, or None if it is unavailable."""
    with suppress(OSError, KeyError):
        return _figures(system.PROC / "self" / "status")["VmRSS"] * 1024
    return None


def free_memory_bytes() -> int | None:
    """Return how much memory is left before Ray kills processes, or None if unknown.

    Uses the lower of the machine's and the container's free memory. The page cache counts as free.
    """
    free = []
    with suppress(OSError, KeyError):
        machine = _figures(system.PROC / "meminfo")
        free.append(1024 * (machine["MemAvailable"] - (1 - _USABLE_MEMORY) * machine["MemTotal"]))
    for folder, *files, prefix in _CGROUP_FILES:
        with suppress(OSError, KeyError, ValueError):  # with no limit, the value is not a number
            limit, used = (int((system.CGROUPS / folder / file).read_text()) for file in files)
            figures = _figures(system.CGROUPS / folder / "memory.stat")
            cached = figures[f"{prefix}inactive_file"] + figures[f"{prefix}active_file"]
            free.append(_USABLE_MEMORY * limit - used + cached)
    return max(0, round(min(free))) if free else None


def _figures(path: Path) -> dict[str, int]:
    """Parse a file whose lines start with a name and a number."""
    lines = re.findall(r"^(\w+):?\s+(\d+)", os.fsdecode(path.read_bytes()), re.MULTILINE)
    return {name: int(number) for name, number in lines}


def never_free(value: object) -> None:
    """Prevent an object from being freed, even at interpreter shutdown."""
    import ctypes

    ctypes.pythonapi.Py_IncRef(ctypes.py_object(value))


def return_free_memory() -> None:
    """Release free C heap memory to the operating system. Does nothing without glibc."""
    if system.LINUX and (trim := _malloc_trim()) is not None:
        trim(0)


@cache
def _malloc_trim() -> Callable[[int], int] | None:
    import ctypes

    return getattr(ctypes.CDLL(None), "malloc_trim", None)


def reuse_large_buffers() -> None:
    """Make glibc reuse one large message's memory for the next.

    By default, glibc returns that memory to the system each time, and the page faults for a new
    buffer take several times as long as filling it.

    glibc retains up to twice the size of the largest block freed so far, so this function frees a
    large block without touching its pages. Unlike `mallopt`, this respects the user's own settings.
    """
    bytes(_REUSED_BUFFER_BYTES)


def use_huge_pages() -> None:
    """Move this process's memory into huge pages, if the system supports it.

    This makes forking and exiting ten times faster.
    """
    if not system.LINUX:
        return
    import ctypes

    madvise = ctypes.CDLL(None).madvise
    madvise.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int
    with suppress(OSError):
        for first, size in _heap_regions():
            if madvise(first, size, _MADV_HUGEPAGE) == 0:
                madvise(first, size, _MADV_COLLAPSE)


def _heap_regions() -> Iterator[tuple[int, int]]:
    """Yield the address and size of each private region that can use huge pages."""
    page = _HUGE_PAGE_BYTES
    for line in (system.PROC / "self/maps").read_bytes().splitlines():
        addresses, access, _, _, _, *name = line.split(maxsplit=5)
        if access == b"rw-p" and name in ([], [b"[heap]"]):
            first, last = (int(address, 16) for address in addresses.split(b"-"))
            first, last = -(-first // page) * page, last // page * page
            if first < last:
                yield first, last - first
