"""Large objects in a citizen with many open files, with too many, and with failing maintenance."""

import gc
import os
import resource
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import pytest

import paxos_ray
from paxos_ray.citizen.fork import start_in_fork
from paxos_ray.citizen.maintenance import Maintenance
from paxos_ray.machines.classes import checkpoints, undo
from paxos_ray.machines.errors import CannotSnapshot
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import ERROR, RAISED, RESULT
from paxos_ray.machines.user_code.by_value import pack
from tests.citizen.object_process.pairs import Pair
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop
from tests.machines.users import Inventory
from tests.support.garbage import without_gc
from tests.support.soon import until

SELECT_LIMIT = 1_024


def open_files() -> set[str]:
    gc.collect()
    return set(os.listdir("/dev/fd"))


@contextmanager
def crowded(free: int) -> Iterator[None]:
    """Leave only `free` descriptors, all of them too high for `select`."""
    gc.collect()
    limits, used = resource.getrlimit(resource.RLIMIT_NOFILE), []
    resource.setrlimit(resource.RLIMIT_NOFILE, (SELECT_LIMIT + 200, limits[1]))
    try:
        with suppress(OSError):
            while True:
                used.append(os.open(os.devnull, os.O_RDONLY))
        for _ in range(free):
            os.close(used.pop())
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        for file in used:
            os.close(file)


def unexpected(*_: object) -> Any:
    raise AttributeError("unexpected")


@pytest.mark.slow
def test_copies_work_with_high_descriptors_and_close_them() -> None:
    with crowded(free=100):
        before = open_files()
        assert start_in_fork(lambda: b"done")() == b"done"
        start_in_fork(lambda: b"not wanted")
        assert open_files() == before


@pytest.mark.slow
def test_the_process_of_an_object_works_with_high_descriptors() -> None:
    with crowded(free=100):
        pair = Pair(Inventory, "a", each=1)
        before = open_files()
        assert pair.call(("add", "a"), ("reserve", "a", 9)) == [RESULT, RAISED]
        assert pair.there.deployed("x").pack_state()
        pair.agree()
        assert open_files() == before


@pytest.mark.slow
@pytest.mark.parametrize("free", [0, 1, 2])
def test_a_copy_that_runs_out_of_descriptors_leaks_none(free: int) -> None:
    before = open_files()
    with crowded(free), pytest.raises(OSError, match="Too many open files"):
        start_in_fork(lambda: b"")
    assert open_files() == before


def test_a_copy_keeps_no_file_of_the_original_open() -> None:
    def count_in_copy() -> bytes:
        with crowded(free=3):
            return start_in_fork(lambda: b"%d" % len(os.listdir("/dev/fd")))()

    # The original is a copy, too: in this process, Ray's threads could take the free descriptors.
    listed = start_in_fork(count_in_copy)()
    assert int(listed) == 3 + 2 + 1  # the standard streams, its own two files, and the listing


@paxos_ray.replicated
class Slow:
    """An object whose query takes so long that it is served by a copy from the second call on."""

    @paxos_ray.query
    def total(self) -> int:
        return sum(range(10_000_000))


@pytest.mark.slow
@pytest.mark.parametrize("free", [0, 1])
def test_a_result_whose_files_cannot_be_received_is_an_error(free: int) -> None:
    pair, arguments = Pair(Slow), (pack(((), {})),)
    assert pair.there.ask("x", "total", arguments).status is RESULT
    before = open_files()
    with crowded(free):
        reply = pair.there.ask("x", "total", arguments)
        with pytest.raises(CannotSnapshot, match="too many open files"):
            pair.there.deployed("x").pack_state()
    assert reply.status is ERROR and "too many open files" in str(reply.value)
    assert open_files() == before
    assert pair.there.deployed("x").pack_state()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("broken", "moves"),
    [("os.fork", False), ("threading.Thread.start", False), ("threading.Thread.start", True)],
)
@pytest.mark.may_log("no new checkpoint: unexpected")
def test_an_unexpected_error_in_maintenance_changes_no_reply(
    broken: str, moves: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(checkpoints, "SMALL_BYTES", 1_000)
    monkeypatch.setattr(checkpoints, "OWN_PROCESS_BYTES", 1_000 if moves else 1 << 30)
    monkeypatch.setattr(undo, "LONG_CALL_S", -1.0)  # small objects use a copy, too
    shop, lock = Shop(ScriptedLog()), threading.Lock()
    maintenance = Maintenance(lock)
    maintenance.adopt(shop.replica)
    shop.deploy(Inventory, "a", each=0)
    deployed = shop.replica.deployed("x")

    def grow() -> None:
        shop.call("tag", "a", "x" * 50_000)

    with lock, monkeypatch.context() as patched:
        patched.setattr(broken, unexpected)
        shop.call("fill", 500)
        for count in (1, 2, 3):
            grow()
            assert shop.call("add", "a") == count
        maintenance.audit(shop.replica, shop.replica.applied)
        checkpoint = deployed.snapshot()["checkpoint"]
    assert "unexpected" in caplog.text

    def has_a_new_checkpoint() -> bool:
        with lock:
            grow()
            return deployed.snapshot()["checkpoint"] is not checkpoint

    until(has_a_new_checkpoint)
    with lock:
        assert shop.replica.digests() == shop.log.replay(Replica()).digests()


def test_failed_work_is_freed_without_the_garbage_collector() -> None:
    work = partial(unexpected, "a snapshot")
    freed = weakref.ref(work)
    with without_gc():
        Maintenance(threading.Lock())._in_background([work].pop, repr, "work")
        del work
        until(lambda: freed() is None)
