"""No caller sees a result that rests on a page whose last write the disk has lost."""

import shutil
from collections import Counter

import pytest

import paxos_ray
from paxos_ray import Limits, StorageError
from tests.storage.lost_writes import writes_between

pytestmark = [pytest.mark.slow, pytest.mark.may_log("this citizen is stopping")]

PAGE_BYTES = {".citizen": 8_192, ".citizen-state": 4_096, ".citizen-state-sums": 4_096}
KEYS = [f"{number:03}" * 60 for number in range(48)]
NEW_KEYS = KEYS[5::16]
OLD_KEYS = [key for key in KEYS if key not in NEW_KEYS]
CHANGED_KEYS = OLD_KEYS[-2:]


class Account:
    def __init__(self):
        self.balance = 0

    def add(self, amount):
        self.balance += amount
        return self.balance


def start(storage):
    return paxos_ray.embed("bank", storage=storage, limits=Limits(cache_bytes=8_000))


def add_to(island, keys, amount):
    accounts = island.actors("accounts", Account)
    return [accounts[key].add(amount) for key in keys]


def contents(storage):
    return {path: path.read_bytes() for path in storage.glob("bank/*") if path.suffix in PAGE_BYTES}


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    """A stopped island whose accounts each hold 150, and the page writes of its last checkpoint."""
    storage = tmp_path_factory.mktemp("stored")
    island = start(storage)
    add_to(island, OLD_KEYS[:-2], 150)
    add_to(island, CHANGED_KEYS, 100)
    island.shutdown()
    before = contents(storage)
    island = start(storage)
    add_to(island, CHANGED_KEYS, 50)
    add_to(island, NEW_KEYS, 150)
    island.shutdown()
    writes = [
        write
        for path, after in contents(storage).items()
        for write in writes_between(path.name, before[path], after, PAGE_BYTES[path.suffix])
    ]
    return storage, writes


def is_refused(storage):
    """Add 1 to some accounts. Each call must return 151 or raise."""
    try:
        island = start(storage)
    except StorageError:
        return True
    try:
        for key in (*NEW_KEYS, *CHANGED_KEYS, OLD_KEYS[0]):
            assert add_to(island, [key], 1) == [151]
    except StorageError:
        return True
    finally:
        island.shutdown()
    return False


def test_each_lost_page_write_is_harmless_or_refused(stored, tmp_path):
    storage, writes = stored
    refusals = Counter()
    for number, write in enumerate(writes):
        copy = shutil.copytree(storage, tmp_path / str(number))
        write.lose(copy / "bank")
        refusals[write.name.partition(".")[2]] += is_refused(copy)
    assert refusals["citizen"]
    assert refusals["citizen-state"]
    assert not refusals["citizen-state-sums"], "the rows are intact"


def test_without_a_lost_write_all_calls_succeed(stored, tmp_path):
    storage, _ = stored
    assert not is_refused(shutil.copytree(storage, tmp_path / "copy"))
