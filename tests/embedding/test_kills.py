"""Kills and a full disk lose and double nothing. `tests/power_cuts` has the cuts of power."""

import os
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

import paxos_ray
from tests.embedding.kills import Shop
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


def test_kills_lose_and_double_nothing():
    command = [sys.executable, "-m", "tests.embedding.kills", "5"]
    ended = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True)
    assert (ended.returncode, ended.stderr) == (0, "")


@pytest.fixture
def disk(tmp_path):
    """A filesystem of 100 MiB."""
    mount = ["mount", "-t", "tmpfs", "-o", "size=100M", "none", str(tmp_path)]
    if subprocess.run(mount, capture_output=True).returncode:
        assert os.environ.get("PAXOS_RAY_NAMESPACES") != "must"
        pytest.skip("only root can mount a filesystem")
    yield tmp_path
    subprocess.run(["umount", "--lazy", str(tmp_path)], check=True)


def fill(disk, left_bytes):
    with (disk / "filler").open("ab", buffering=0) as filler, suppress(OSError):
        while (extra := shutil.disk_usage(disk).free - left_bytes) > 0:
            filler.write(bytes(min(extra, 1 << 20)))


@pytest.mark.may_log("The disk is full")
def test_writes_wait_while_the_disk_has_only_its_reserve(disk):
    shop = Shop(disk)
    try:
        shop.sell(1)
        fill(disk, left_bytes=5 << 20)
        until(lambda: shop.island._running.thread.is_disk_full)
        response = shop.sold.put.remote("late", 1)
        assert (shop.sold.get("1"), shop.sold.get("late")) == (1, None)
        (disk / "filler").unlink()
        response.result(SOON_S)
        shop.check({1})
    finally:
        shop.island.shutdown()


@pytest.mark.may_log("cannot write its file|cannot use its state file")
def test_a_disk_that_fills_suddenly_stops_the_island_and_loses_nothing(disk, monkeypatch):
    monkeypatch.setattr("paxos_ray.storage.disk.usable_bytes", lambda _: 1 << 40)
    shop = Shop(disk)
    acknowledged = set()

    def sell_until_full():
        for number in range(1, 100_000):
            if number == 10:
                fill(disk, left_bytes=0)
            shop.sell(number)
            acknowledged.add(number)

    with pytest.raises(paxos_ray.StorageError, match="disk is full"):
        sell_until_full()
    with suppress(paxos_ray.StorageError):  # unless the files have some room left
        paxos_ray.embed("shop", storage=disk).shutdown()
    (disk / "filler").unlink()
    shop = Shop(disk)
    try:
        shop.check(acknowledged)
    finally:
        shop.island.shutdown()
