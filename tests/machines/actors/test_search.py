"""The store's search for runs, compared with a plain filter over all of them."""

import pickle
from random import Random
from sys import maxsize
from typing import Any

import pytest

from paxos_ray.machines.actors.runs import search
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.run_rows import STATES, RunRecord, RunRow, RunsWithOutput
from paxos_ray.machines.actors.schema.search_rows import LARGE_BLOCK_RUNS, Found, RunFilter
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import SEED_BYTES, encode_clock, encode_raise
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.stored.tables import StoredTables
from paxos_ray.storage.state_file import SqliteStateFile
from tests.machines.actors.group import NAME, WALL_MS, Store
from tests.machines.shop import Shop

KEYS = "sann", "sann\0", "sbob", "srare"
METHODS = "add", "pay", "rare"
TENANTS = "", "acme", "acme\ud800", "rare"
TAGS = (), (("a", ""),), (("a", "1"),), (("a", "1"), ("b", "2")), (("b", "rare"),)


class Runs(Store):
    """Plays a program and a host. `attributes` maps each run's id to its attributes."""

    def __init__(self, log: Any, level: int = LEVEL) -> None:
        super().__init__(Shop(log), level)
        deployment = {"class": "Cart", "methods": {}, "max_waiting": 10**6, "workflows": METHODS}
        self.change("deploy", "h", 0, deployment, 1)
        self.join("h-1")
        self.set_clock(WALL_MS)
        self.attributes: dict[str, tuple[str, Any]] = {}
        self._commits: dict[int, int] = {}

    @property
    def store(self) -> Any:
        return self.shop.replica._objects.messages.stores[NAME]

    def set_clock(self, offset_ms: int) -> None:
        self.shop.log.append(encode_clock(offset_ms, bytes(SEED_BYTES)))

    def add(self, key: str, method: str, state: str, tenant: str = "", tags: Any = ()) -> str:
        id = f"r{len(self.attributes)}"
        self.attributes[id] = tenant, tags
        start = key, id, method, b"", b"", False
        if tenant or tags:
            self.change("with_attributes", (tenant, 0, tags), key, id, "actors.start_run", start)
        else:
            self.change("start_run", *start)
        if state != "queued":
            self.end(key, id, state)
        return id

    def end(self, key: str, id: str, state: str) -> None:
        slot = slot_of(key)
        host, epoch = self.fetch("epoch", slot)
        self._commits[slot] = number = self._commits.get(slot, 0) + 1
        commit = host, [(slot, epoch, number)], [], [], [], [], [], [], []
        self.change("commit_with_items", commit, [], [RunRow(slot, key, id, "", state).plain()])

    def draw(self, random: Random, count: int, has_attributes: bool = True) -> None:
        """Add runs while the clock goes back and forth, and delete some."""
        for _ in range(count):
            self.wait(random.randrange(20))
            if random.random() < 0.01:
                self.set_clock(WALL_MS + random.randrange(-2_000, 2_000))
            key = _mostly_not_last(random, KEYS)
            state = random.choice(("queued", "completed", "completed", "failed"))
            given = _mostly_not_last(random, TENANTS), _mostly_not_last(random, TAGS)
            id = self.add(key, _mostly_not_last(random, METHODS), state, *given * has_attributes)
            if state != "queued" and random.random() < 0.2:
                self.change("delete_run", key, id)

    def expected(self, wanted: RunFilter) -> list[int]:
        def matches(run: RunRecord) -> bool:
            tenant, tags = self.attributes[run.id]
            return (
                run.state in wanted.states
                and wanted.tenant in ("", tenant)
                and set(wanted.tags) <= set(tags)
                and wanted.key in ("", run.key)
                and wanted.method in ("", run.method)
                and wanted.since_ms <= run.created_ms < wanted.until_ms
                and wanted.id in ("", run.id)
                and not (wanted.has_end and run.state == "queued")
                and wanted.ended_since_ms <= run.changed_ms < wanted.ended_until_ms
            )

        runs = (run for _, run in self.store._tables.runs.items())
        return sorted((run.number for run in runs if matches(run)), reverse=True)


def _mostly_not_last(random: Random, values: Any) -> Any:
    return values[-1] if random.random() < 0.02 else random.choice(values[:-1])


def drawn_filter(random: Random, end_ms: int) -> RunFilter:
    since_ms, until_ms = sorted(WALL_MS + random.randrange(-2_000, end_ms + 2_000) for _ in "ab")
    conditions = {
        "states": tuple(random.sample(STATES, 3)),
        "tenant": random.choice(TENANTS),
        "tags": random.choice(TAGS),
        "key": random.choice(KEYS),
        "method": random.choice(METHODS),
        "since_ms": since_ms,
        "until_ms": until_ms,
        "id": f"r{random.randrange(300)}",
        "ended_since_ms": since_ms,
        "ended_until_ms": until_ms,
    }
    return RunFilter(**dict(random.sample(sorted(conditions.items()), random.randrange(4))))


def pages(replica: Replica, wanted: RunFilter, most: int = 1_000) -> list[list[int]]:
    """The numbers of the runs in the result of each query."""
    answers = []
    before = maxsize
    while before:
        arguments = wanted.plain(), before, most, False
        runs, before = Found._make(replica.query(NAME, "actors.find_runs", arguments))
        answers.append([RunRecord._make(each).number for each in RunsWithOutput(*runs).records])
    return answers


def check(runs: Runs, replica: Replica, random: Random) -> None:
    for _ in range(90):
        wanted = drawn_filter(random, runs.shop.log.stamp)
        found = pages(replica, wanted, most=random.choice((7, 1_000)))
        assert [number for page in found for number in page] == runs.expected(wanted), wanted


def test_any_filter_finds_just_its_runs_in_a_state_file_and_in_recent_changes(log, tmp_path):
    file = SqliteStateFile(tmp_path / "state", create=True, sync=False)
    stored = StoredTables(file, cache_bytes=10_000)
    log.replica = log.replay(Replica(stored=stored))
    random = Random(1)
    runs = Runs(log)
    runs.store._runs._last = LARGE_BLOCK_RUNS - 300  # so that they span blocks of all kinds
    for _ in range(2):
        runs.draw(random, 200)
        checkpoint, _ = log.replica.checkpoint()
        stored.write(checkpoint, [])
        stored.finish(checkpoint)
    runs.draw(random, 200)
    check(runs, log.replica, random)
    file.close()


def test_runs_from_below_level_17_are_found_even_after_a_snapshot(log, monkeypatch):
    monkeypatch.setattr(search, "MAX_PROBES", 5)
    random = Random(2)
    runs = Runs(log, level=16)
    runs.draw(random, 200, has_attributes=False)
    assert b"runs by" not in pickle.dumps(log.replica.snapshot())
    log.append(encode_raise(LEVEL, ()))
    runs.draw(random, 100)
    check(runs, log.replica, random)
    check(runs, runs.shop.twin(), random)


def test_a_rare_match_takes_one_query_and_frequent_conditions_take_bounded_ones(log, monkeypatch):
    monkeypatch.setattr(search, "MAX_PROBES", 20)
    runs = Runs(log)
    runs.add("srare", "rare", "failed", "rare", (("b", "rare"),))
    runs.wait(1)
    for _ in range(150):
        runs.add("sann", "add", "completed", "acme")
        runs.add("sbob", "pay", "completed")
    rare = {"states": ("failed",), "tenant": "rare", "tags": (("b", "rare"),), "key": "srare"}
    for name, value in {**rare, "method": "rare"}.items():
        assert pages(log.replica, RunFilter(**{name: value})) == [[1]]
    assert pages(log.replica, RunFilter(until_ms=WALL_MS)) == [[]]
    disjoint = pages(log.replica, RunFilter(tenant="acme", method="pay"))
    assert len(disjoint) > 300 / 20
    assert not any(disjoint)
    first_end_ms = runs.store._tables.runs["srare", "r0"].changed_ms
    for unindexed in (RunFilter(id="r0"), RunFilter(ended_until_ms=first_end_ms + 1)):
        assert pages(log.replica, unindexed) == [[]] * (300 // 20) + [[1]]


def test_a_filter_that_level_17_knows_is_sent_in_its_form():
    assert RunFilter(key="sann").plain() == (STATES, "", (), "sann", "", -maxsize, maxsize)


def test_deleted_and_expired_runs_leave_nothing_in_the_indexes(log):
    runs = Runs(log)
    runs.change("delete_run", "sann", runs.add("sann", "add", "failed", "acme", (("a", "1"),)))
    runs.add("sann", "add", "completed", "acme", (("a", "1"),))
    tables = runs.store._tables
    indexes = [tables.runs_by_attribute, tables.runs_by_actor, tables.runs_by_method]
    indexes += [tables.times_by_small_block, tables.times_by_large_block]
    assert list(map(len, indexes)) == [2, 1, 1, 1, 1]
    runs.wait(2 * 86_400_000)
    assert list(map(len, indexes)) == [0] * 5


@pytest.mark.parametrize("wrong", [(), RunFilter(("held",)), RunFilter(tags=(("a", 1),))])
def test_a_malformed_filter_is_rejected(log, wrong):
    with pytest.raises(InvalidArguments, match="a filter for runs"):
        Runs(log).ask("find_runs", tuple(wrong), maxsize, 1, True)
