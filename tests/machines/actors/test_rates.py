"""Rates in the store: downtime, wall clocks that jump, and the rows that starts take."""

from random import Random
from typing import Any

import pytest

from paxos_ray.machines.actors.schema.limit_rows import MINUTE_MS, Bounds, PermitRow
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import SEED_BYTES, encode_clock, encode_raise
from tests.machines.actors.group import KEY, NAME, SLOT, WALL_MS, Store
from tests.machines.shop import Shop

HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS


class Rated(Store):
    """Plays a host whose steps are under a rate."""

    def __init__(
        self, log: Any, rate: int = 1, period_ms: int = DAY_MS, level: int = LEVEL
    ) -> None:
        super().__init__(Shop(log), level)
        self._offset_ms = 0
        self._commits = 0
        self.move_clock(WALL_MS)
        self.start()
        self.change("set_bounds", None, {"model": tuple(Bounds(0, rate, period_ms))}, False)

    @property
    def tables(self) -> Any:
        return self.shop.replica._objects.messages.stores[NAME]._tables

    def move_clock(self, ms: int) -> None:
        """Move the wall clock while log time stands still, as it does in downtime."""
        self._offset_ms += ms
        self.shop.log.append(encode_clock(self._offset_ms, bytes(SEED_BYTES)))

    def wait(self, ms: int) -> None:
        self.shop.replica._sessions.use(self.shop.session, self.shop.log.stamp + ms)
        super().wait(ms)

    def attempt(self) -> bool:
        """Ask for a permit, and use it immediately. Returns whether there was one."""
        self._commit([tuple(PermitRow(SLOT, KEY, "id", "ask", "model", "permit"))], [])
        has_permit = bool(self.tables.permits)
        self._commit([], ["permit"])
        return has_permit

    def _commit(self, rows: list[Any], ended: list[str]) -> None:
        host, epoch = self.fetch("epoch", SLOT)
        self._commits += 1
        slots = host, [(SLOT, epoch, self._commits)], *[[]] * 7
        self.change("commit_with_permits", slots, [], [], rows, ended, ended)

    def assert_full_for(self, ms: int) -> None:
        """Check that a step gets its offer after just this time, also in a copy of the state."""
        assert not self.attempt()
        twin = self.shop.twin()
        assert twin._objects.due() == self.shop.log.stamp + ms + 1
        self.wait(ms)
        assert not self.tables.offers
        self.wait(1)
        assert self.tables.offers
        assert self.attempt()


def test_downtime_counts_except_for_a_minute(log):
    store = Rated(log)
    assert store.attempt()
    store.move_clock(10 * HOUR_MS)
    store.assert_full_for(14 * HOUR_MS + MINUTE_MS)
    store.move_clock(10 * DAY_MS)
    assert store.attempt()
    store.assert_full_for(DAY_MS)


def test_a_leader_whose_clock_is_a_little_ahead_frees_no_capacity(log):
    store = Rated(log, period_ms=1_000)
    assert store.attempt()
    store.move_clock(MINUTE_MS)
    store.assert_full_for(1_000)


def test_a_clock_that_goes_back_and_is_corrected_changes_nothing(log):
    store = Rated(log, period_ms=HOUR_MS)
    assert store.attempt()
    store.move_clock(-WALL_MS)
    store.assert_full_for(HOUR_MS)
    log.replica = store.shop.twin()
    store.move_clock(WALL_MS)
    store.assert_full_for(HOUR_MS)


def test_a_clock_that_was_a_year_ahead_neither_blocks_a_rate_nor_hides_later_downtime(log):
    store = Rated(log)
    store.move_clock(365 * DAY_MS)
    assert store.attempt()
    store.move_clock(-365 * DAY_MS)
    store.assert_full_for(DAY_MS)
    store.move_clock(10 * DAY_MS)
    assert store.attempt()


def test_starts_of_level_17_count_after_the_upgrade(log):
    store = Rated(log, rate=100, level=17)
    for _ in range(100):
        assert store.attempt()
        store.wait(3 * MINUTE_MS)
    store.move_clock(10 * DAY_MS)
    assert len(store.tables.starts) == 100, "as on a citizen of that release"
    log.append(encode_raise(LEVEL, ()))
    store.move_clock(HOUR_MS + MINUTE_MS)
    store.assert_full_for(18 * HOUR_MS)


@pytest.mark.parametrize("period_ms", [7, 99, MINUTE_MS, DAY_MS])
def test_a_rate_takes_few_rows_is_never_exceeded_and_is_hardly_late(log, period_ms):
    rate = 100
    random = Random(period_ms)
    store = Rated(log, rate, period_ms)
    starts = []
    now_ms = 0.0
    for _ in range(600):
        now_ms += random.expovariate(1.2 * rate / period_ms)
        store.wait(max(int(now_ms) - log.stamp, 0))
        if store.attempt():
            starts.append(log.stamp)
            assert sum(each >= log.stamp - period_ms for each in starts) <= rate
        else:
            assert sum(each >= log.stamp - 1.02 * period_ms for each in starts) >= rate
        assert len(store.tables.starts) <= 51
    assert 3 * rate < len(starts) < 600
