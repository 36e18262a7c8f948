"""A page of the leader's state file is damaged or outdated while the island runs."""

from contextlib import closing
from pathlib import Path

import pytest
import ray

from paxos_ray import Limits, launch
from paxos_ray.island.shutdown import save_all
from paxos_ray.retry import Deadline
from paxos_ray.storage.database import connect, rows_of
from paxos_ray.storage.pairing import state_path
from paxos_ray.transport.ray_calls import actors_of
from tests.island.ledgers import await_state_files
from tests.storage.formats import flip
from tests.storage.lost_writes import writes_between
from tests.support.soon import SOON_S, await_status, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
]

PAGE_BYTES = 4_096


def account_class():
    class Account:
        balance = 0

        def deposit(self, amount):
            self.balance += amount
            return self.balance

    return Account


def launch_bank(name, folder):
    island = launch(name, storage=folder, limits=Limits(cache_bytes=4_000), audit_s=3_600)
    return island, island.actors("accounts", account_class(), hosts=1)


def index_pages(path):
    with closing(connect(path)) as db:
        return [at for (at,) in rows_of(db, "SELECT pgoffset FROM dbstat WHERE name = 'row_key'")]


def in_citizen(name, id, function):
    (citizen,) = [actor for each, actor in actors_of(name).items() if each.endswith(id)]
    ray.get(citizen.__ray_call__.remote(function))


def drop_cached_pages(name, id):
    def drop(actor):
        file = actor.citizen.state.state_file.file
        for db in (*file._idle, *file._idle_checking):
            db.release_memory()

    in_citizen(name, id, drop)


def accept_any_page(name, id):
    """As for pages that an earlier release wrote."""

    def accept(actor):
        actor.citizen.state.state_file.file.expected.matches = lambda *_: True

    in_citizen(name, id, accept)


@pytest.mark.may_log("this citizen cannot start", "this citizen is stopping permanently")
def test_a_flipped_key_stops_the_leader_before_it_responds(name, tmp_path):
    island, accounts = launch_bank(name, tmp_path)
    for key in ("annabel", *map(str, range(60))):
        accounts[key].deposit(1_000)
    await_state_files(island)
    island.shutdown()  # so that no process has the account in memory
    island, accounts = launch_bank(name, tmp_path)
    leader = island.status().leader
    path = state_path(Path(leader.storage_file))
    content = path.read_bytes()
    found = [content.find(b"annabel", at, at + PAGE_BYTES) for at in index_pages(path)]
    for offset in set(found) - {-1}:
        flip(path, offset)
    drop_cached_pages(name, leader.id)

    assert accounts["annabel"].deposit(5) == 1_005
    blame = f"{path.name} cannot be used: a page is damaged"
    status = await_status(island, lambda status: blame in str(status.alarms))
    assert "deterministic" not in str(status.alarms)


@pytest.mark.may_log("this citizen cannot start", "this citizen is stopping")
def test_a_lost_write_stops_the_leader_before_it_responds(name, tmp_path):
    island, accounts = launch_bank(name, tmp_path)
    for key in map(str, range(60)):
        accounts[key].deposit(1_000)
    await_state_files(island)
    deadline = Deadline(SOON_S)
    save_all(island._client.link, island._control.progress(deadline), deadline, show=False)
    earlier = {path: path.read_bytes() for path in tmp_path.rglob("*-state")}
    accounts["annabel"].deposit(150)
    island.shutdown()
    island, accounts = launch_bank(name, tmp_path)
    leader = island.status().leader
    path = state_path(Path(leader.storage_file))
    content, index = path.read_bytes(), index_pages(path)
    for write in writes_between(path.name, earlier[path], content, PAGE_BYTES):
        if write.offset in index and b"annabel" in content[write.offset :][:PAGE_BYTES]:
            write.lose(path.parent)
    drop_cached_pages(name, leader.id)

    assert accounts["annabel"].deposit(1) == 151
    await_status(island, lambda status: "the disk has lost a write" in str(status.alarms))


@pytest.mark.may_log(
    "this citizen cannot start", "this citizen is stopping", "replicas of .* disagree"
)
@pytest.mark.parametrize("is_hidden", [True, False], ids=["hidden", "old"])
def test_outdated_pages_destroy_nothing_at_the_others(name, tmp_path, is_hidden):
    """The pages are made by SQLite, so that they are valid, and differ only in this account."""
    island, accounts = launch_bank(name, tmp_path)
    for key in ("annabel", *map(str, range(60))):
        accounts[key].deposit(400)
    await_state_files(island)
    deadline = Deadline(SOON_S)
    save_all(island._client.link, island._control.progress(deadline), deadline, show=False)
    with closing(connect(state_path(Path(island.status().leader.storage_file)), SOON_S)) as db:
        old = rows_of(db, "SELECT sum, value, key FROM row WHERE instr(key, ?)", (b"annabel",))
    accounts["annabel"].deposit(600)
    island.shutdown()
    island, accounts = launch_bank(name, tmp_path)
    leader = island.status().leader
    accept_any_page(name, leader.id)
    with closing(connect(state_path(Path(leader.storage_file)), SOON_S)) as db:
        if is_hidden:
            db.executemany("DELETE FROM row WHERE key = ?3", old)
        else:
            db.executemany("UPDATE row SET sum = ?, value = ? WHERE key = ?", old)

    accounts["annabel"].deposit(1)
    await_status(island, lambda status: f"{leader.id} is damaged" in str(status.alarms))
    until(lambda: island.government().leader != leader.id)
    assert accounts["annabel"].deposit(0) in (1_000, 1_001)
