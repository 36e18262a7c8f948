"""Partitions of work are spread over the live processes. Here the island is in this
process, and each client stands for one."""

import asyncio
import threading
import time
from collections.abc import Iterator

import pytest

from paxos_ray import ConfiguredOtherwise, InvalidArgument, NoQuorum, NotHeld, testing
from paxos_ray.handles.shares import assigned
from tests.support.soon import SOON_S, until

COUNT = 10


@pytest.fixture
def shop() -> Iterator[testing.LocalIsland]:
    with testing.island() as island:
        yield island


def test_partitions_are_rebalanced_when_a_process_comes_or_goes(shop: testing.LocalIsland) -> None:
    with shop.share("work", COUNT) as one:
        before = one.mine(SOON_S)
        assert [*before] == [*range(COUNT)]
        with shop.another_client().share("work", COUNT) as other:
            assert other.mine(timeout_s=0) == {}, "the first one works on all of them"
            left = until(lambda: len(mine := one.mine(SOON_S)) == COUNT // 2 and mine)
            got = until(lambda: len(mine := other.mine(SOON_S)) == COUNT // 2 and mine)
            assert {*left} | {*got} == {*range(COUNT)} and left.items() <= before.items()
            assert all(got[partition] > before[partition] for partition in got)
        after = until(lambda: len(mine := one.mine(SOON_S)) == COUNT and mine)
        assert all(after[partition] > got[partition] for partition in got)


def test_the_partitions_of_a_dead_process_go_to_the_others(shop: testing.LocalIsland) -> None:
    dead, other = shop.another_client(), shop.share("work", 3)
    lost = dead.share("work", 3)
    until(lambda: other.mine(0) and lost.mine(0))
    dead.end_session()
    until(lambda: len(other.mine(SOON_S)) == 3)
    until(lambda: other.mine(0) and lost.mine(0)), "it was only away for long"
    other.close()
    other.close()
    assert len(until(lambda: len(mine := lost.mine(SOON_S)) == 3 and mine)) == 3
    lost.close()


@pytest.mark.slow
def test_no_partition_is_ever_worked_on_twice(shop: testing.LocalIsland) -> None:
    busy: dict[int, int] = {}
    highest: dict[int, int] = {}
    wrong: list[str] = []
    began = time.monotonic()

    def goes_on() -> bool:
        return time.monotonic() - began < (3 if len(highest) == COUNT else SOON_S)

    def work(number: int) -> None:
        while goes_on():
            with shop.another_client().share("work", COUNT) as share:
                for _ in range(5 + 5 * number):
                    mine = share.mine(0.01)
                    for partition, token in mine.items():
                        if busy.setdefault(partition, number) != number:
                            wrong.append(f"{partition} has {number} and {busy[partition]}")
                        if highest.setdefault(partition, token) > token:
                            wrong.append(f"{partition} had {highest[partition]}, now {token}")
                        highest[partition] = token
                    time.sleep(0.001)
                    for partition in mine:
                        busy.pop(partition, None)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(SOON_S)
    assert wrong == [] and len(highest) == COUNT


def test_invalid_numbers_are_rejected(shop: testing.LocalIsland) -> None:
    shop.share("work", 2).close()
    with pytest.raises(ConfiguredOtherwise, match="there are 2 partitions, not 3"):
        shop.share("work", 3)
    for wrong in (0, 10**6):
        with pytest.raises(InvalidArgument):
            shop.share("other", wrong)


def test_a_process_that_was_away_for_long_has_nothing_any_more(shop: testing.LocalIsland) -> None:
    with shop.share("work", 2) as late, shop.another_client().share("work", 2) as other:
        before = late.mine(SOON_S)
        shop.end_session()
        assert len(other.mine(SOON_S)) == 2
        assert late.mine(timeout_s=0) == {}
        now = until(lambda: other.mine(0) and late.mine(0))
        assert all(now[partition] > before[partition] for partition in now)


def test_without_a_response_nothing_is_left_behind(shop: testing.LocalIsland) -> None:
    with shop.without_quorum(), pytest.raises(NoQuorum), shop.share("work", 2):
        pass
    with shop.share("work", 2) as share, shop.without_quorum(), pytest.raises(NoQuorum):
        share.mine(0)
    with shop.another_client().share("work", 2) as other:
        assert len(other.mine(SOON_S)) == 2
        shop.retire("share work")
        assert len(other.mine(SOON_S)) == 2, "it begins anew"


def test_a_closed_share_says_so(shop: testing.LocalIsland) -> None:
    share = shop.share("work", 2)
    share.close()
    with pytest.raises(NotHeld, match="is closed"):
        share.mine()


def test_coroutines_have_shares(shop: testing.LocalIsland) -> None:
    async def work() -> int:
        async with shop.share("work", 2) as share:
            return len(await share.mine_async())

    assert asyncio.run(work()) == 2


def test_few_partitions_move() -> None:
    before, after = assigned(tuple("abcd"), 100), assigned(tuple("abcde"), 100)
    assert sorted(map(len, before.values())) == [25] * 4
    assert sorted(map(len, after.values())) == [20] * 5
    moved = sum(len({*before[each]} - {*after[each]}) for each in "abcd")
    assert moved < 50, "20 have to"
