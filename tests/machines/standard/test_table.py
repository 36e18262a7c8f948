"""A table, its indexes and its counts, against what a plain dict says they should be."""

import pickle
from collections import Counter
from random import Random
from typing import NamedTuple

import pytest

from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.standard.table import Table, span
from paxos_ray.machines.values.paged_snapshot import snapshot_level


class Parcel(NamedTuple):
    town: str
    is_urgent: bool
    content: bytes


class Parcels:
    """They go by sender and number."""

    def __init__(self):
        self.table = Table(Parcel, row_bytes=7, size=lambda name, content: len(content))
        self.by_town = self.table.index(lambda name, town: (town, *name))
        self.urgent = self.table.counts(lambda _, town: town, where=lambda _, is_urgent: is_urgent)

    def check(self, expected):
        assert list(self.table.items()) == sorted(expected.items())
        assert len(self.table) == len(expected)
        assert self.table.size_bytes == sum(7 + len(row.content) for row in expected.values())
        by_town = sorted(((row.town, *name), name) for name, row in expected.items())
        assert list(self.by_town.items()) == by_town
        assert self.urgent == Counter(row.town for row in expected.values() if row.is_urgent)


def copy_of(table):
    with snapshot_level(LEVEL):
        return pickle.loads(pickle.dumps(table.frozen()))


@pytest.mark.parametrize("seed", range(4))
def test_all_that_follows_from_the_rows_is_up_to_date(seed):
    random = Random(seed)
    parcels = Parcels()
    plain = Table(Parcel)  # which removes a range without reading it
    expected = {}
    for step in range(4_000):
        name = random.choice(("a", "a\0", "ab")), random.randrange(600)
        row = Parcel(random.choice("xyz"), random.random() < 0.3, bytes(random.randrange(9)))
        assert parcels.table.get(name) == plain.get(name) == expected.get(name)
        choice = random.random()
        if choice < 0.85:
            parcels.table.put(name, row)
            (plain.put if name in plain else plain.add)(name, tuple(row))
            expected[name] = row
        elif choice < 0.98:
            assert parcels.table.pop(name) == plain.pop(name) == expected.pop(name, None)
        else:
            end = name[0], name[1] + random.choice((-1, 0, 1, 2, 3, 40))
            start, end = span(name[0]) if choice > 0.9995 else (name, end)
            inside = sorted(each for each in expected if start <= each < end)
            assert [key for keys, _ in plain.batches(start, end) for key in keys] == inside
            parcels.table.clear(start, end)
            plain.clear(start, end)
            expected = {each: row for each, row in expected.items() if not start <= each < end}
        if step % 500 == 499:
            parcels.check(expected)
            assert (dict(plain.items()), len(plain)) == (expected, len(expected))
            snapshot = copy_of(parcels.table)
            parcels = Parcels()
            parcels.table.load(snapshot)
            parcels.check(expected)


def test_an_index_is_left_alone_while_its_own_fields_stay():
    table = Table(Parcel)
    computed = []
    table.index(lambda name, town: computed.append(town) or town)
    table.counts(lambda name, is_urgent: is_urgent)
    table.put(1, Parcel("x", False, b""))
    table.put(1, Parcel("x", True, b"other"))
    assert computed == ["x"]


def test_a_row_that_goes_leaves_the_entry_of_a_later_one():
    table = Table(Parcel)
    latest = table.index(lambda name, town: town)
    table.put(1, Parcel("x", False, b""))
    table.put(2, Parcel("x", False, b""))
    table.pop(1)
    assert latest.get("x") == 2


def test_an_index_of_an_unknown_field_is_rejected_when_it_is_declared():
    with pytest.raises(ValueError, match="not in tuple"):
        Table(Parcel).index(lambda name, city: city)


def test_a_table_is_freed_in_pieces():
    table = Table(Parcel)
    index = table.index(lambda name: -name)
    counts = table.counts(lambda name: name)
    for name in range(2_000):
        table.put(name, Parcel("x", False, b""))
    pieces = sum(1 for _ in iter(table.let_go, False))
    assert pieces >= 12
    assert not (list(table.items()) or index or counts)
