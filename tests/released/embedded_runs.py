"""Writes embedded islands with open runs to `tests/released/VERSION/embedded`. See README.md.

Each tar file contains an island's folder (`state`) and its `archive`. Compression keeps the large
value small, and a tar file preserves empty directories, which git does not.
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
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

import paxos_ray
from tests.released.paths import run_neutrally
from tests.support.soon import until

RELEASE = Path(__file__).parent / paxos_ray.__version__
RUN_ID = "open"
SIGNALED = "signal", "pinned", "child", "large"
"""The actors whose runs wait for the signal `address`."""
PAYMENTS = 7
SHORT_SLEEP_S = 4
LONG_SLEEP_S = 100 * 365 * 86_400


def run_program(work: Path, code: str, ending: str) -> None:
    """Start the runs, wait until they are blocked and archived, and then stop or die."""
    socket.gethostname = lambda: "laptop"  # the file `.owner` names the machine
    sys.path.insert(0, str(work / "app"))
    application = importlib.import_module("deliveries")
    island = paxos_ray.embed("shop", storage=work / "state", archive=work / "archive")
    group = island.actors("deliveries", application.Delivery, source=code == "source")

    def start(key: str, method: str, *arguments: object) -> None:
        getattr(group[key], method).options(run_id=RUN_ID).start(*arguments)

    def status(key: str) -> paxos_ray.RunStatus:
        return group.run(key, RUN_ID).status()

    def is_archived() -> bool:
        current = island.status()
        return current.archive.position == current.leader.applied

    start("signal", "deliver")
    start("pinned", "deliver_pinned")
    start("parent", "delegate")
    start("large", "scan")
    start("step", "pack", False)
    start("detached", "pack", True)
    start("long sleep", "sleep", LONG_SLEEP_S)
    until(lambda: island.counter("checkpoints").value() == 2)
    until(lambda: island.counter("payments").value() == PAYMENTS - 1)
    until(lambda: all(status(key).waits_for == "the signal 'address'" for key in SIGNALED))
    start("short sleep", "sleep", SHORT_SLEEP_S)
    until(lambda: status("short sleep").state == status("long sleep").state == "waiting")
    until(is_archived)
    assert status("short sleep").state == "waiting", "the machine is too busy: try again"
    if ending == "killed":
        os.kill(os.getpid(), signal.SIGKILL)
    island.shutdown()


def without_user(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member


def main() -> None:
    """Write the files, unless this release already has them."""
    target = RELEASE / "embedded"
    if target.exists():
        sys.exit(f"{target} exists, and released files must not change")
    target.mkdir()
    for code, ending in product(("pickled", "source"), ("killed", "stopped")):
        with TemporaryDirectory() as folder:
            work = Path(folder)
            (work / "app").mkdir()
            shutil.copy(RELEASE / "classes" / "deliveries.py", work / "app")
            program = multiprocessing.get_context("spawn").Process(
                target=run_program, args=(work, code, ending)
            )
            program.start()
            program.join()
            assert program.exitcode == (-signal.SIGKILL if ending == "killed" else 0)
            with tarfile.open(target / f"{code}-{ending}.tar.xz", "w:xz") as tar:
                for name in ("state", "archive"):
                    tar.add(work / name, name, filter=without_user)


if __name__ == "__main__":
    run_neutrally(main)
