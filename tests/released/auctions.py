"""Writes embedded islands with open requests, a schedule and an encrypted archive to
`tests/released/VERSION/auctions`. See README.md.

Each tar file contains an island's folder (`state`) and its `archive`, which is encrypted with the
test key in `backup-3`.
"""

from __future__ import annotations

import importlib
import multiprocessing
import os
import shutil
import signal
import socket
import sys
import tarfile
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import pyrage

import paxos_ray
from tests.released.embedded_runs import RELEASE, without_user
from tests.released.framed import KEY_FILE, SECRET
from tests.released.paths import run_neutrally
from tests.support.soon import until

BIDS = {"accepted": 10, "rejected": 5, "read": 20, "unread": 30}
"""Each request's idempotency key and value, in the order in which they are sent."""

FIRST_REPORT = datetime(2025, 1, 1, 3, tzinfo=UTC)
"""When the schedule fired. This is in the past, so every test finds missed occurrences."""

STARTUP_S = 15
"""How long before `FIRST_REPORT` the program's clock starts."""


def public_key() -> str:
    private = KEY_FILE.read_text().splitlines()[-1]
    return str(pyrage.x25519.Identity.from_str(private).to_public())


def set_clock_back() -> None:
    real_time = time.time
    offset_s = FIRST_REPORT.timestamp() - STARTUP_S - real_time()
    time.time = lambda: real_time() + offset_s
    time.time_ns = lambda: int(time.time() * 1e9)


def run_program(work: Path, ending: str) -> None:
    """Send the requests, wait until the schedule has fired once, and then stop or die."""
    socket.gethostname = lambda: "laptop"  # the file `.owner` names the machine
    set_clock_back()
    sys.path.insert(0, str(work / "app"))
    application = importlib.import_module("auctions")
    island = paxos_ray.embed(
        "shop",
        storage=work / "state",
        archive=work / "archive",
        secret=SECRET,
        encrypt_to=public_key(),
    )
    group = island.actors("auctions", application.Auction, source=True)

    def is_archived() -> bool:
        current = island.status()
        return current.archive.position == current.leader.applied

    group["clock"].schedule()
    assert time.time() < FIRST_REPORT.timestamp(), "the machine is too busy: try again"
    run = group["vase"].sell.options(if_open="join").start()
    for key, value in BIDS.items():
        with suppress(paxos_ray.TimedOut, ValueError):
            run.ask("bid", value, idempotency_key=key, timeout_s=1)
    until(lambda: run.status().waits_for == "the signal 'go'")
    until(lambda: group["clock"].reports() == [FIRST_REPORT.timestamp()])
    until(lambda: group.inspect("clock").timers[0].due > FIRST_REPORT)
    until(is_archived)
    if ending == "killed":
        os.kill(os.getpid(), signal.SIGKILL)
    island.shutdown()


def main() -> None:
    """Write the files, unless this release already has them."""
    target = RELEASE / "auctions"
    if target.exists():
        sys.exit(f"{target} exists, and released files must not change")
    target.mkdir()
    for ending in ("killed", "stopped"):
        with TemporaryDirectory() as folder:
            work = Path(folder)
            (work / "app").mkdir()
            shutil.copy(RELEASE / "classes" / "auctions.py", work / "app")
            program = multiprocessing.get_context("spawn").Process(
                target=run_program, args=(work, ending)
            )
            program.start()
            program.join()
            assert program.exitcode == (-signal.SIGKILL if ending == "killed" else 0)
            with tarfile.open(target / f"{ending}.tar.xz", "w:xz") as tar:
                for name in ("state", "archive"):
                    tar.add(work / name, name, filter=without_user)


if __name__ == "__main__":
    run_neutrally(main)
