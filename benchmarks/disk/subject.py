"""The island under test and its timed operations."""

import os
import shutil
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median
from time import perf_counter, sleep

import paxos_ray
from benchmarks.counters import CITIZENS
from benchmarks.disk import workload
from benchmarks.disk.workload import LIMIT_S
from benchmarks.size.steps import await_whole

POLL_INTERVAL_S = 0.2


def seconds(work: Callable[[], object]) -> float:
    """Return how long `work` takes."""
    began = perf_counter()
    work()
    return perf_counter() - began


class Subject:
    """A new stored island, with its files and its backup in `directory`."""

    def __init__(self, directory: Path, limits: paxos_ray.Limits) -> None:
        self._directory = directory
        self._limits = limits
        self._size = CITIZENS
        self._launch()
        self.accounts = workload.deploy(self.island)

    def pids(self) -> list[int]:
        """Return the citizens' process IDs."""
        return [each.pid for each in self.island.status().citizens if each.pid is not None]

    def checkpoints(self) -> list[paxos_ray.Position | None]:
        """Return the position of each citizen's checkpoint."""
        return [each.checkpoint for each in self.island.status().citizens]

    def sizes_mb(self) -> dict[str, float]:
        """Return the state size according to the leader, and the largest citizen's disk usage."""
        while (status := self.island.status()).state_bytes is None:
            sleep(POLL_INTERVAL_S)
        files = max(each.storage_bytes or 0 for each in status.citizens)
        return {"state": status.state_bytes / 1e6, "files": files / 1e6}

    def drop_cache(self) -> None:
        """Drop the island's files from the page cache."""
        for path in self._directory.rglob("*"):
            with suppress(FileNotFoundError):
                _sync_and_drop(path)

    def kill_s(self) -> float:
        """Kill all citizens and return the time until the next write is acknowledged."""
        counter = self.island.counter("kills")
        counter.increment(1, timeout_s=LIMIT_S)
        pids = self.pids()
        self.drop_cache()
        for pid in pids:
            os.kill(pid, signal.SIGKILL)  # workers in the benchmark's own Ray
        took_s = seconds(lambda: counter.increment(1, timeout_s=LIMIT_S))
        await_whole(self.island, LIMIT_S)
        while len(self.pids()) < CITIZENS:
            sleep(POLL_INTERVAL_S)
        return took_s

    def scale(self, size: int) -> None:
        """Add citizens, or remove the newest ones other than the leader."""
        government = self.island.government()
        others = [id for id in government.citizens if id != government.leader]
        leaving = others[size - 1 :]
        self.island.scale(size, leaving=leaving, timeout_s=LIMIT_S, progress=False)
        self._size = size

    def copy_s(self) -> float:
        """Return the time to copy and sync one citizen's files."""
        file = Path(self.island.status().citizens[0].storage_file or "")
        sources = [path for path in file.parent.glob(f"{file.name}*") if path.is_file()]
        self.drop_cache()
        with self._scratch() as folder:
            began = perf_counter()
            for source in sources:
                _sync_and_drop(Path(shutil.copy(source, folder)))
            return perf_counter() - began

    def backup_s(self) -> float:
        """Return the time to write a backup."""
        self.drop_cache()
        with self._scratch() as folder:
            return seconds(lambda: self.island.backup(folder, timeout_s=LIMIT_S, progress=False))

    def restart_s(self) -> tuple[float, float]:
        """Return the shutdown time and the relaunch time."""
        shutdown_s = seconds(lambda: self.island.shutdown(progress=False))
        self.drop_cache()
        launch_s = seconds(self._launch)
        self.accounts = self.island.actors("accounts")
        return shutdown_s, launch_s

    def call_ms(self, keys: list[str]) -> dict[str, float]:
        """Return the median latency of the first and second calls to uncached actors."""
        for key in workload.new_keys(100):  # start and warm up the hosts
            self.accounts[key].visit.remote().result(LIMIT_S)
        self.drop_cache()
        visits = [self.accounts[key].visit for key in keys]
        cold, warm = zip(*((seconds(visit), seconds(visit)) for visit in visits), strict=True)
        return {"cold": 1e3 * median(cold), "warm": 1e3 * median(warm)}

    def _launch(self) -> None:
        self.island = paxos_ray.launch(
            "disk",
            self._size,
            storage=self._directory,
            parliament_floor=1,  # filling uses a single citizen
            limits=self._limits,
            timeout_s=LIMIT_S,
            progress=False,
        )

    @contextmanager
    def _scratch(self) -> Iterator[Path]:
        folder = self._directory / "scratch"
        folder.mkdir()
        yield folder
        shutil.rmtree(folder)


def _sync_and_drop(path: Path) -> None:
    file = os.open(path, os.O_RDONLY)
    try:
        os.fsync(file)
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
    finally:
        os.close(file)
