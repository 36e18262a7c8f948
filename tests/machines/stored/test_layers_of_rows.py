"""Ranges and stored rows, compared with a set and a dict. Few keys let their edges meet often."""

import pickle
import random

import pytest

from paxos_ray.machines.stored import changes
from paxos_ray.machines.stored.changes import Ranges
from paxos_ray.machines.stored.tables import StoredTables
from paxos_ray.machines.values.digest import run_steps
from tests.simulator.world.state_file import SimulatedStateFile

KEYS = range(12)


def test_ranges_are_a_set_of_keys():
    chance = random.Random(1)
    for _ in range(100):
        ranges = Ranges()
        model = set()
        for _ in range(4):
            start, end = sorted(chance.sample(KEYS, 2))
            free = [key for key in range(start, end) if key not in model]
            gaps = list(ranges.gaps(start, end, False))
            assert [key for gap in gaps for key in range(*gap)] == free
            assert list(ranges.gaps(start, end, True)) == gaps[::-1]
            ranges.add(start, end)
            model.update(free)
            key = chance.choice(KEYS)
            ranges.cut_off(key)
            while key in model:
                model.remove(key)
                key += 1
            assert {key for key in KEYS if key in ranges} == model
            assert ranges.edges == [key for key in KEYS if (key in model) != (key - 1 in model)]


@pytest.mark.parametrize("cache_bytes", [0, 1 << 20])
def test_rows_are_a_dict_through_checkpoints_that_succeed_or_fail(cache_bytes):
    def table():
        rows = tables.open("table")
        rows.hasher = lambda key, value: 1_000 * key + value
        return rows

    chance = random.Random(cache_bytes)
    for _ in range(12):
        file = SimulatedStateFile()
        tables = StoredTables(file, cache_bytes)
        with pytest.raises(ValueError, match="no checkpoint"):
            tables.load()
        model = {}
        for value in range(40):
            rows = table()
            start, end = sorted(chance.sample(KEYS, 2))
            action = chance.choice(["set", "set", "pop", "discard"])
            if action == "discard":
                rows.discard(start, end)
            for key in range(start, end):
                former = model.pop(key, None)
                if action == "set":
                    model[key] = value
                    assert rows.swap(key, value) == former
                elif action == "pop":
                    assert rows.pop(key) == former
            event = chance.choice(["", "", "", "frozen", "frozen", "failed", "written", "copied"])
            if event == "copied" and tables.is_in_file:
                tables = StoredTables(file, cache_bytes).load(
                    pickle.loads(pickle.dumps(tables.pending()))
                )
            elif event:
                checkpoint = tables.freeze()
                assert tables.cache.changed_bytes == 0
                if event == "written":
                    tables.write(checkpoint, [])
                    tables.finish(checkpoint)
                    assert tables.is_in_file and run_steps(tables.damage()) == []
                elif event == "failed":
                    tables.give_up()
            check(tables, table(), model)
        tables.read_all()
        assert not tables.is_in_file
        assert (dict(table().in_memory().items()), len(table())) == (model, len(model))


@pytest.mark.parametrize("seed", range(4))
def test_an_index_is_a_dict_while_it_is_rarely_read_in_order(seed, monkeypatch):
    """Unsorted changes and the read-ahead last only as long as no full read refreshes them."""
    monkeypatch.setattr(changes, "PAGE", 8)
    chance = random.Random(seed)
    tables = StoredTables(SimulatedStateFile(), 1 << 20)
    rows = tables.open("index")
    model = {}
    checkpoint = None
    for value in range(1, 3_000):
        key = chance.randrange(value // 5, value // 5 + 100)
        action = chance.choices(
            ["set", "pop", "take", "look", "discard", "checkpoint"], [50, 5, 25, 10, 0.5, 3]
        )
        match action:
            case ["set"]:
                assert rows.swap(key, value) == model.get(key)
                model[key] = value
            case ["pop"]:
                assert rows.pop(key) == model.pop(key, None)
            case ["take"] if model:
                first = min(model)
                assert rows.first() == (first, model.pop(first))
                rows.remove(first)
            case ["look"] if model:
                expected = [row for row in sorted(model.items()) if row[0] < key]
                assert list(rows.items(min(model), key)) == expected
            case ["discard"]:
                rows.discard(key, key + 10)
                model = {each: model[each] for each in model if not key <= each < key + 10}
            case ["checkpoint"] if checkpoint is None:
                checkpoint = tables.freeze()
            case ["checkpoint"]:
                tables.write(checkpoint, [])
                tables.finish(checkpoint)
                checkpoint = None
        assert rows.get(key) == model.get(key)
    assert list(rows.items()) == sorted(model.items())


def check(tables, rows, model):
    expected = sorted(model.items())
    assert list(rows.items()) == list(rows.items(reverse=True))[::-1] == expected
    assert list(rows.items(3, 8)) == [row for row in expected if 3 <= row[0] < 8]
    assert [(key, rows[key]) for key in KEYS if key in rows] == expected
    assert len(rows) >= len(model)
    hashes = sum(rows.hasher(*row) for row in expected)
    assert run_steps(tables.totalling(rows)) == (len(model), hashes)
    if expected:
        assert rows.first() == expected[0]
    else:
        with pytest.raises(IndexError):
            rows.first()
        with pytest.raises(KeyError):
            rows[0]
