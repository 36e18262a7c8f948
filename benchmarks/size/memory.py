"""Samples the memory of citizens and their child processes, and the machine's free memory."""

import contextlib
import os
import signal
import threading
from pathlib import Path
from time import perf_counter

SAMPLE_INTERVAL_S = 0.2
SHARE = 10  # the pause between samples is at least this many times as long as a sample takes
LEAST_FREE_MIB = 1_500.0
"""If the machine has less free memory than this, the citizens are killed."""

_PEAK = "5"  # the clear_refs value that resets the peak resident size


class Memory:
    """A context manager that samples memory. `citizens` lists process IDs, and can grow later."""

    def __init__(self, citizens: list[int]) -> None:
        self.citizens = list(citizens)
        self.short = False
        self._peaks: dict[int, float] = {}
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._watch)

    def __enter__(self) -> Memory:
        for pid in self.citizens:
            with contextlib.suppress(OSError):
                Path(f"/proc/{pid}/clear_refs").write_text(_PEAK)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def peak_mib(self) -> float:
        """Return the peak memory of any citizen, excluding mapped files.

        Uses both the samples and the kernel's peak, which is exact but omits child processes.
        """
        highest = [_status_mib(pid, "VmHWM") - _status_mib(pid, "RssFile") for pid in self.citizens]
        return max([*self._peaks.values(), *highest], default=0.0)

    def _watch(self) -> None:
        while not self._ended.is_set():
            began = perf_counter()
            for pid in list(self.citizens):
                self._peaks[pid] = max(self._peaks.get(pid, 0.0), of_family_mib(pid))
            if free_mib() < LEAST_FREE_MIB and not self.short:
                self.short = True
                for pid in self.citizens:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
            self._ended.wait(max(SAMPLE_INTERVAL_S, SHARE * (perf_counter() - began)))


def free_mib() -> float:
    """Return the machine's free memory, in MiB."""
    return _field_mib("/proc/meminfo", "MemAvailable")


def of_family_mib(pid: int) -> float:
    """Return the proportional memory of a process and its children in MiB, or 0 if it exited."""
    family, total = [pid], 0.0
    while family:
        each = family.pop()
        with contextlib.suppress(OSError, StopIteration):
            total += _field_mib(f"/proc/{each}/smaps_rollup", "Pss")
            for children in Path(f"/proc/{each}/task").glob("*/children"):
                with contextlib.suppress(OSError):  # the thread just exited
                    family += map(int, children.read_text().split())
    return total


def resident_mib(pid: int) -> float:
    """Return a process's resident memory in MiB, or 0 if it exited."""
    return _status_mib(pid, "VmRSS")


def shared_mib(pid: int) -> float:
    """Return the shared memory that a process has touched, such as Ray's object store, in MiB."""
    return _status_mib(pid, "RssShmem")


def _status_mib(pid: int, name: str) -> float:
    try:
        return _field_mib(f"/proc/{pid}/status", name)
    except OSError, StopIteration:
        return 0.0


def _field_mib(path: str, name: str) -> float:
    with open(path) as file:
        line = next(line for line in file if line.startswith(f"{name}:"))
    return int(line.split()[1]) / 1024
