"""The programs with which `instructions` profiles a citizen's share of one-step runs.

`record` saves the log of a test island whose runs expire as fast as they start. `count` applies
that log to a replica with a real state file, including its checkpoints. See `counted_steps` for how
callgrind counts.
"""

import gc
import os
import pickle
import sys
from importlib import import_module
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import paxos_ray
from benchmarks.counted_steps import begin_counting, echo, free_ended_runs
from benchmarks.short_runs import replay
from paxos_ray.storage.state_file import SqliteStateFile

RUNS = 2_400

_KEPT_RUNS = 8_000
_WARM_UP_RUNS = 800
_RUNS_PER_ROUND = 10  # about the size of a commit with 64 callers on Ray
_KEEP_MS = 40_000
_ROUND_MS = _KEEP_MS * _RUNS_PER_ROUND // _KEPT_RUNS
_CACHE_BYTES = 16 << 20  # small enough that the kept runs would not stay in memory


class Job:
    """The durable actor."""

    @paxos_ray.workflow
    async def job(self) -> None:
        """Run one step."""
        await paxos_ray.step(echo, 0)


def record(log: Path) -> None:
    """Save a snapshot and two lists of entries: for warming up, and for `RUNS` runs."""
    lockstep = import_module("lockstep").Lockstep()
    jobs = lockstep.island.actors("accounts", Job, hosts=1, keep_runs_s=_KEEP_MS / 1000)
    chance = Random(0)

    def run(runs: int) -> None:
        for _ in range(runs // _RUNS_PER_ROUND):
            keys = [chance.randbytes(16).hex() for _ in range(_RUNS_PER_ROUND)]
            for response in [jobs[key].job.start.remote() for key in keys]:
                response.result()
            lockstep.settle()
            lockstep._server.advance(_ROUND_MS, lambda: None)  # noqa: SLF001 - hosts need no settling
        free_ended_runs()

    run(_KEPT_RUNS)
    replay.begin_recording(None)
    run(_WARM_UP_RUNS)
    snapshot, *warm_up = replay.take_recorded(None)
    run(RUNS)
    log.write_bytes(pickle.dumps((snapshot, warm_up, replay.take_recorded(None))))


def count(log: Path) -> None:
    """Apply a recorded log, and print the digest of the resulting state."""
    snapshot, warm_up, entries = pickle.loads(log.read_bytes())
    with TemporaryDirectory() as folder:
        path = Path(folder, "state")
        SqliteStateFile(path, create=True).close()
        citizen = replay.Replay(path, snapshot, _CACHE_BYTES)
        citizen.apply(warm_up)
        gc.collect()
        gc.freeze()
        begin_counting()
        os.getppid()
        citizen.apply(entries)
        os.getppid()
        print(citizen.digest(), flush=True)  # noqa: T201


if __name__ == "__main__":
    command, log_path = sys.argv[1:]
    {"record": record, "count": count}[command](Path(log_path))
    os._exit(0)  # a normal interpreter shutdown would be slow
