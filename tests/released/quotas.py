"""Writes embedded islands with rate limiters to `tests/released/VERSION/quotas`. See README.md.

Each tar file contains an island's folder (`state`), its `archive` and a `backup`. The waiting
requests belong to a client in another process, because a worker's own sessions end with it.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import signal
import socket
import sys
import tarfile
import time
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import paxos_ray
from tests.released.embedded_runs import RELEASE, without_user
from tests.released.paths import run_neutrally
from tests.support.soon import until

WRITTEN = datetime(2025, 1, 1, tzinfo=UTC)
"""When the worker's clock starts. Tests choose the downtime by setting their clock after this."""

RATE = 10
PERIOD_S = 86_400
USED = [("", 3), ("ann", 6), ("ann", 4), ("bob", 8)]
"""The key and amount of each grant."""
WAITING = [("ann", 7), ("ann", 5), ("bob", 3)]
"""The key and amount of each waiting request, in order."""


def run_client(work: Path) -> None:
    """Use some quota, request more, and wait to be killed."""
    island = paxos_ray.attach("shop", storage=work / "state")
    island.rate_limiter("resized", 1, period_s=0.5).resize(5, 60)
    tokens = island.rate_limiter("tokens", RATE, period_s=PERIOD_S)
    for key, amount in USED:
        tokens.acquire(amount, key=key)

    async def request_all() -> None:
        requests = []
        for key, amount in WAITING:
            requests.append(asyncio.create_task(tokens.acquire_async(amount, key=key)))
            await asyncio.to_thread(until, lambda: len(tokens.waiters()) == len(requests))
        await asyncio.gather(*requests)

    asyncio.run(request_all())


def run_worker(work: Path, ending: str) -> None:
    """Serve the client until its requests are waiting, and then stop or die."""
    socket.gethostname = lambda: "laptop"  # the file `.owner` names the machine
    real_time = time.time
    offset_s = WRITTEN.timestamp() - real_time()
    time.time = lambda: real_time() + offset_s
    time.time_ns = lambda: int(time.time() * 1e9)
    island = paxos_ray.embed(
        "shop", storage=work / "state", archive=work / "archive", session_ms=3_600_000
    )

    def is_archived() -> bool:
        current = island.status()
        return current.archive.position == current.leader.applied

    until(lambda: len(island.rate_limiter("tokens").waiters()) == len(WAITING))
    island.backup(work / "backup", progress=False)
    until(is_archived)
    if ending == "killed":
        os.kill(os.getpid(), signal.SIGKILL)
    island.shutdown()


def main() -> None:
    """Write the files, unless this release already has them."""
    target = RELEASE / "quotas"
    if target.exists():
        sys.exit(f"{target} exists, and released files must not change")
    target.mkdir()
    for ending in ("killed", "stopped"):
        with TemporaryDirectory() as folder:
            work = Path(folder)
            spawning = multiprocessing.get_context("spawn")
            worker = spawning.Process(target=run_worker, args=(work, ending))
            client = spawning.Process(target=run_client, args=(work,))
            worker.start()
            client.start()
            worker.join()
            client.kill()  # a running worker would notice this, and end the client's session
            client.join()
            assert worker.exitcode == (-signal.SIGKILL if ending == "killed" else 0)
            with tarfile.open(target / f"{ending}.tar.xz", "w:xz") as tar:
                for name in ("state", "archive", "backup"):
                    tar.add(work / name, name, filter=without_user)


if __name__ == "__main__":
    run_neutrally(main)
