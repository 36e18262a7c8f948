"""A copy of a map follows it by itself. Here the island is in this process."""

import threading
from collections.abc import Iterator

import pytest

from paxos_ray import IslandShutDown, Limits, TimedOut, WrongKind, gather, testing
from tests.support.soon import SOON_S, until


@pytest.fixture
def shop() -> Iterator[testing.LocalIsland]:
    with testing.island() as island:
        yield island


def test_a_copy_has_the_entries_of_its_map(
    shop: testing.LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos_ray.machines.standard.map.PAGE_ENTRIES", 3)
    stock = shop.map("stock")
    for number in range(8):
        stock.put(f"rope {number}", number)
    with stock.local_copy() as copy:
        assert list(copy.items()) == [(f"rope {number}", number) for number in range(8)]
        copy.wait_for(stock.put("rope 3", None))
        assert (copy["rope 3"], copy.get("sail", 5), copy.version("rope 3")) == (None, 5, 9)
        stock.delete_prefix("rope")
        copy.wait_for(stock.put("sail", [1]))
        assert dict(copy) == {"sail": [1]} and len(copy) == 1 and "rope 3" not in copy
        assert copy.revision == stock.revision() == 11
        with pytest.raises(KeyError):
            copy["rope 3"]
        stock.transaction([], [("put", "a", 1), ("put", "b", 1), ("delete", "sail")])
        until(lambda: "a" in copy)
        assert dict(copy) == {"a": 1, "b": 1}


def test_a_copy_starts_while_the_map_changes(shop: testing.LocalIsland) -> None:
    stock, done = shop.map("stock"), threading.Event()

    def change() -> None:
        number = 0
        while not done.is_set():
            number += 1
            stock.transaction([], [("put", "a", number), ("put", "b", number), ("delete", "c")])
            stock.put("c", number)

    thread = threading.Thread(target=change)
    thread.start()
    try:
        for _ in range(20):
            with stock.local_copy() as copy:
                seen = 0
                for _ in range(50):
                    assert copy.get("a", 0) >= seen
                    now = dict(copy.items())  # keys are deleted meanwhile
                    assert now.get("a") == now.get("b")
                    seen = now.get("a", 0)
    finally:
        done.set()
        thread.join()


def test_items_are_of_one_moment(shop: testing.LocalIsland) -> None:
    stock = shop.map("stock")
    stock.put("rope", 1)
    with stock.local_copy() as copy:
        items, values = iter(copy.items()), iter(copy.values())
        stock.delete("rope")
        until(lambda: "rope" not in copy)
        assert (list(items), list(values)) == ([("rope", 1)], [1])


def test_a_copy_that_was_too_slow_reads_the_map_again(shop: testing.LocalIsland) -> None:
    stock = shop.map("stock")
    many = [("put", str(number), 0) for number in range(5_000)]
    with stock.local_copy() as copy:
        for _ in range(3):
            stock.transaction([], many)
        stock.delete_range()
        copy.wait_for(stock.put("last", 1), SOON_S)
        assert dict(copy) == {"last": 1}


def test_a_copy_stops_with_its_island(shop: testing.LocalIsland) -> None:
    stock = shop.map("stock")
    copy, closed = stock.local_copy(), stock.local_copy()
    stock.put("rope", 1)
    closed.wait_for(1)
    closed.close()
    with pytest.raises(TimedOut):
        copy.wait_for(100, 0.01)
    shop.shutdown()
    with pytest.raises(IslandShutDown):
        copy.wait_for(100, SOON_S)
    with pytest.raises(IslandShutDown):
        copy.get("rope")
    assert closed["rope"] == 1


def test_threads_stop_with_their_copies(shop: testing.LocalIsland) -> None:
    before = set(threading.enumerate())
    copy = shop.map("stock").local_copy()
    (thread,) = (each for each in set(threading.enumerate()) - before if "copy" in each.name)
    del copy
    until(lambda: not thread.is_alive())


def test_there_must_be_a_map(shop: testing.LocalIsland) -> None:
    shop.counter("visits").increment(1)
    with pytest.raises(WrongKind):
        shop.map("visits").local_copy()


def test_a_copy_follows_a_new_map_of_the_same_name(shop: testing.LocalIsland) -> None:
    stock = shop.map("stock")
    stock.put("rope", 1)
    with stock.local_copy() as copy:
        shop.retire("stock")
        until(lambda: not copy)
        stock.put("sail", 2)
        until(lambda: dict(copy) == {"sail": 2})
        assert copy.revision == 1


def test_a_map_that_is_larger_than_one_response() -> None:
    values = {f"{n:04}": f"{n:04}" * 250 for n in range(2_000)}
    with testing.island(limits=Limits(answer_bytes=1 << 20)) as island:
        stored = island.map("m")
        gather(*(stored.put.remote(*item) for item in values.items())).result(30)
        with stored.local_copy() as copy:
            assert copy.snapshot() == values
