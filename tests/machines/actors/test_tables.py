"""The declarations of the store's tables."""

from random import Random

import pytest

from paxos_ray.machines.actors.schema.item_rows import END, ItemsRow, size_of
from paxos_ray.machines.actors.schema.rows import Number
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.items import ActorItems
from paxos_ray.machines.standard.table import Table

HEAD = {"bounds": {}, "last ticket": 0, "last run": 0, "last place": 0}


class WithScores(Tables):
    def _declare_runs(self):
        super()._declare_runs()
        self.high_scores = Table(Number, row_bytes=10)
        self.by_score = self.high_scores.index(lambda player, value: (value, player))


def test_a_new_table_takes_one_declaration():
    tables = WithScores()
    assert tables.snapshot(HEAD).keys() == Tables().snapshot(HEAD).keys()
    tables.high_scores.put("ann", Number(3))
    snapshot = tables.snapshot(HEAD)
    assert list(snapshot["high scores"].items()) == [("ann", (3,))]

    loaded = WithScores()
    loaded.load(snapshot)
    assert list(loaded.by_score.items()) == [((3, "ann"), "ann")]
    assert loaded.size_bytes == 10
    while loaded.let_go():
        pass
    assert not loaded.by_score


@pytest.mark.parametrize("seed", range(5))
def test_the_size_of_a_collection_is_right_after_any_range_is_removed(seed):
    random = Random(seed)
    tables = Tables()
    items = ActorItems(tables)
    keys = tuple(f"s{number:05}" for number in range(8_000))
    values = tuple(bytes(number % 13) for number in range(8_000))
    for collection in range(3):
        items.apply(ItemsRow(0, "sann", collection, 1, False, (), keys, values))
    for _ in range(4):
        start = random.choice(("", random.choice(keys[:900]), random.choice(keys)))
        end = random.choice((END, random.choice(keys[-900:]), random.choice(keys)))
        items.remove(("sann", 1), start, end)
        rows = dict(tables.items.items("4sann1:", "4sann1;"))
        assert items.size("sann", 1) == size_of(rows, [row.packed for row in rows.values()])
        assert len(tables.items) == 16_000 + len(rows)
