"""`context().now` and `context().uuid()` come from the log, so all replicas and replays agree."""

from datetime import UTC, datetime, timedelta

import pytest

from paxos_ray import NoContext, testing
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import encode_batch, encode_clock, encode_pass, encode_raise
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import ERROR
from paxos_ray.machines.user_code.by_value import pack
from tests.citizen.object_process.pairs import Pair
from tests.machines.classes.stamped_orders import Orders
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop, deployment

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
NOON_MS = int(NOON.timestamp() * 1000)


def shop_at_noon(padding: int = 0, seed: bytes = b"seed", level: int = LEVEL) -> Shop:
    shop = Shop(ScriptedLog())
    shop.log.append(encode_raise(level, ()))
    shop.log.append(encode_clock(NOON_MS, seed))
    shop.deploy(Orders, padding)
    return shop


def test_now_moves_with_log_time() -> None:
    shop = shop_at_noon()
    shop.log.stamp = 1_500
    assert shop.call("place")[0] == NOON + timedelta(milliseconds=1_500)
    with pytest.raises(NoContext, match="a query has no now"):
        shop.ask("time")


def test_uuids_differ_by_use_call_and_island() -> None:
    shops = shop_at_noon(), shop_at_noon(seed=b"other")
    ids = [id for shop in shops for _ in range(2) for id in shop.call("place")[1:]]
    assert len(set(ids)) == 8
    assert {id.version for id in ids} == {4}


@pytest.mark.parametrize("padding", [0, 100_000], ids=["small", "with a journal"])
def test_replays_snapshots_and_undoing_keep_the_values_though_the_clock_is_set(
    padding: int,
) -> None:
    shop = shop_at_noon(padding)
    placed = [shop.call("place")]
    shop.log.append(encode_clock(NOON_MS + 3_600_000, b"next leader"))
    placed.append(shop.call("place"))
    assert placed[1][0] == NOON + timedelta(hours=1)
    with pytest.raises(KeyError):
        shop.call("fail")
    assert shop.ask("all") == placed
    twin = shop.twin()
    shop.call("place")
    for replica in (twin, Replica()):
        assert shop.log.replay(replica).digest() == shop.replica.digest()


def test_a_timer_that_is_due_when_the_clock_is_set_gets_the_new_time() -> None:
    shop = shop_at_noon()
    shop.call("place_later", 1_000)
    shop.log.append(encode_clock(NOON_MS + 86_400_000, b"after a restart"), stamp=1_000)
    assert shop.ask("all")[0][0] == NOON + timedelta(days=1, seconds=1)


def test_an_object_in_its_own_process_gets_the_same_values() -> None:
    pair = Pair(Orders)
    for body in (encode_raise(LEVEL, ()), encode_clock(NOON_MS, b"seed")):
        pair.shop.log.append(body)
        pair.compare()
    pair.call(("place",), ("fail",), ("place",))
    pair.agree()
    asked = "x", "all", (pack(((), {})),)
    assert value_of(pair.there.ask(*asked)) == pair.shop.ask("all")
    assert len(pair.shop.ask("all")) == 2


def test_below_its_level_the_entry_and_the_attributes_fail_as_in_earlier_releases() -> None:
    shop = shop_at_noon(level=7)
    assert shop.log.append(encode_clock(0, b"")).replies[0].status is ERROR
    assert "clock" not in shop.replica.snapshot()  # type: ignore[operator]
    with pytest.raises(AttributeError, match="renew the island"):
        shop.call("place")


def test_only_an_island_with_deployed_objects_needs_the_clock() -> None:
    shop = Shop(ScriptedLog())
    deploying = encode_batch(shop.session, 1, 0, [deployment(Orders)])
    assert not shop.replica.needs_clock(deploying), "not at this level"
    shop.log.append(encode_raise(LEVEL, ()))
    assert not shop.replica.needs_clock(encode_pass())
    assert shop.replica.needs_clock(deploying)
    shop.deploy(Orders)
    assert shop.replica.needs_clock(encode_pass())


def test_in_tests_the_clock_starts_at_the_real_time_and_is_advanced() -> None:
    before = datetime.now(UTC) - timedelta(seconds=1)
    with testing.island() as island, testing.twice(Orders) as twice:
        for orders, advance in (island.deploy("x", Orders), island.advance), (twice, twice.advance):
            first = orders.place()[0]
            assert before <= first <= datetime.now(UTC)
            advance(5_000)
            assert orders.place()[0] == first + timedelta(seconds=5)
