"""Work in a forked copy of the process: its result, and the cleanup if it cannot start."""

import gc
import os
import threading
import time
import warnings
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from paxos_ray.citizen.fork import start_in_fork
from paxos_ray.citizen.maintenance import Maintenance
from paxos_ray.core import Position
from paxos_ray.core.log import NOTHING
from paxos_ray.machines.errors import CannotSnapshot
from paxos_ray.machines.replica.registry import DEPLOYED
from paxos_ray.machines.replica.replica import Replica
from tests.citizen.forks import children_of, no_thread

LIMIT_S = 60.0


def no_process() -> int:
    raise BlockingIOError("no more processes")


def test_a_forked_copy_returns_its_result_or_its_error() -> None:
    pid = os.getpid()
    assert start_in_fork(lambda: b"done" * (1 << 20))() == b"done" * (1 << 20)
    assert start_in_fork(lambda: str(os.getpid()).encode())() != str(pid).encode()
    with pytest.raises(CannotSnapshot, match="ZeroDivisionError"):
        start_in_fork(lambda: b"%d" % (1 // 0))()


def test_a_copy_whose_result_is_not_wanted_is_stopped() -> None:
    before = children_of(os.getpid())
    wait = start_in_fork(lambda: time.sleep(LIMIT_S) or b"")
    (copy,) = children_of(os.getpid()) - before
    del wait
    with pytest.raises(ProcessLookupError):
        os.kill(copy, 0)


def test_a_process_with_threads_is_copied_without_a_warning() -> None:
    """Python warns about that. `citizen.fork` explains why it is safe."""
    end = threading.Event()
    thread = threading.Thread(target=end.wait)
    thread.start()
    try:
        with warnings.catch_warnings(record=True) as warned:
            warnings.simplefilter("always")
            collects = start_in_fork(lambda: str(gc.isenabled()).encode())()
    finally:
        end.set()
        thread.join()
    assert collects == b"False"
    assert [str(each.message) for each in warned] == []


def files_of_forks() -> set[tuple[Path, str]]:
    """The open pipes and nameless files. Ray may open and close connections at any time."""
    files = ((link, os.path.realpath(link)) for link in Path("/proc/self/fd").iterdir())
    return {(link, file) for link, file in files if "pipe:" in file or file.endswith("(deleted)")}


def test_a_failed_start_leaves_no_files_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.fork", no_process)
    before = files_of_forks()
    with pytest.raises(OSError, match="process"):
        start_in_fork(lambda: b"")
    assert files_of_forks() <= before


@pytest.mark.parametrize("lacking", ["process", "thread"])
def test_a_citizen_that_cannot_compute_digests_reports_none(
    lacking: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock, replica, position = threading.Lock(), Replica(), Position(1, 1)
    maintenance = Maintenance(lock)
    if lacking == "process":  # only the digest of a large object needs one
        monkeypatch.setattr("os.fork", no_process)
        monkeypatch.setattr(Replica, "objects", lambda _: {"large": DEPLOYED})
        monkeypatch.setattr(Replica, "deployed", lambda *_: MagicMock(process=None))
    else:
        monkeypatch.setattr(threading.Thread, "start", no_thread)
    with lock:
        maintenance.audit(replica, position)
        digests = maintenance.audited(position, position)
        assert digests is not None and digests.parts == {}, "never"
        assert maintenance.audited(position, NOTHING) is None
