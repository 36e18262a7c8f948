"""The lock that serializes backups to one file."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from paxos_ray.storage.backups import replacement
from paxos_ray.storage.backups.replacement import FolderLock
from paxos_ray.storage.locations import names_in
from tests.support.clocks import time_with
from tests.support.soon import until

pytestmark = pytest.mark.slow


def test_only_one_contender_holds_the_lock(tmp_path, monkeypatch):
    monkeypatch.setattr(replacement, "_POLL_INTERVAL_S", 0.1)
    holders = []

    def hold(_):
        lock = FolderLock(f"{tmp_path}/values/")
        lock.acquire(print)
        holders.append(lock)
        time.sleep(0.02)
        count = len(holders)
        holders.remove(lock)
        lock.release()
        return count

    with ThreadPoolExecutor(4) as pool:
        assert set(pool.map(hold, range(12))) == {1}
    assert not list(tmp_path.glob("values/*"))


def test_a_lock_with_heartbeats_does_not_expire(tmp_path, monkeypatch):
    polls = []

    def heartbeats():
        return [path.read_bytes() for path in tmp_path.glob("*.alive")]

    def sleep(_):
        before = heartbeats()
        until(lambda: heartbeats() != before)
        polls.append(holder.is_held())
        if len(polls) == 3:
            holder.release()

    clock = time_with(sleep=sleep, monotonic=lambda: len(polls) * 2 * replacement.EXPIRY_S)
    monkeypatch.setattr(replacement, "time", clock)
    monkeypatch.setattr(replacement, "_HEARTBEAT_INTERVAL_S", 0.01)
    holder = FolderLock(f"{tmp_path}/")
    waiter = FolderLock(f"{tmp_path}/")
    holder.acquire(print)
    waiter.acquire(print)
    waiter.release()
    assert polls == [True] * 3


def test_a_folder_that_disappears_while_it_is_listed_is_empty(tmp_path, monkeypatch):
    monkeypatch.setattr("os.path.isdir", lambda _: True)
    assert names_in(str(tmp_path / "removed")) == []
