"""Methods that change class attributes or globals: this is detected, undone and reported."""

import pickle
from typing import Any

import pytest

import paxos_ray
from paxos_ray.machines.classes import checkpoints
from paxos_ray.machines.classes.deployed_class import (
    ConstantGuard,
    DeployedClass,
    pack_for_deployment,
)
from paxos_ray.machines.errors import ConstantChanged
from paxos_ray.machines.operations import encode_pass, encode_raise
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.user_code.checks.constant_finder import MAX_COST
from tests.machines import users
from tests.machines.classes.constant_users import Begins, Careless, UsesOdd
from tests.machines.shared import WRONG, Keeper
from tests.machines.shop import Shop


@pytest.fixture
def old(log: Any) -> Shop:
    """An island below feature level 2."""
    return Shop(log)


@pytest.fixture
def shop(old: Shop) -> Shop:
    old.log.append(encode_raise(2, ()))
    return old


@pytest.mark.slow
@pytest.mark.parametrize("large", [False, True])
@pytest.mark.parametrize("method", WRONG)
def test_a_change_is_undone_and_reported(shop: Shop, method: str, large: bool) -> None:
    shop.deploy(Keeper)
    shop.call("add", "a")
    if large:
        shop.call("fill", 20_000)
    before, digest = shop.ask("read"), shop.replica.digests()["x"]
    for _ in range(2):
        with pytest.raises(ConstantChanged) as caught:
            shop.call(method)
        assert str(caught.value).startswith(f"{WRONG[method]} was changed by a method")
        assert "Keep in `self`" in str(caught.value)
    assert shop.ask("read") == before
    assert shop.replica.digests()["x"] == digest
    assert shop.call("add", "b") == 2
    shop.twin()


def test_a_method_that_fails_raises_its_own_error(shop: Shop) -> None:
    shop.deploy(Keeper)
    before = shop.ask("read")
    with pytest.raises(KeyError, match="its own error"):
        shop.call("fails")
    assert shop.ask("read") == before


def test_a_query_must_not_change_a_constant(shop: Shop) -> None:
    shop.deploy(Keeper)
    for _ in range(2):
        with pytest.raises(ConstantChanged, match=r"`Keeper\.seen`"):
            shop.ask("asks")
    shop.log.replica = shop.twin()
    with pytest.raises(ConstantChanged, match=r"`Keeper\.seen`"):
        shop.ask("asks")


def test_an_object_whose_constructor_changes_a_constant_is_not_created(shop: Shop) -> None:
    with pytest.raises(ConstantChanged, match=r"`Keeper\.seen`"):
        shop.deploy(Keeper, "made")
    assert shop.replica.objects() == {}
    assert shop.deploy(Keeper) is True
    assert shop.ask("read")[1] == "[]"


def test_a_hook_that_changes_a_constant_is_undone(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    shop.deploy(Keeper)
    shop.call("add", "ticks")
    before = shop.ask("read")
    shop.log.append(encode_pass(), stamp=100)
    assert "Keeper.tick of 'x'" in caplog.text
    assert "`Keeper.seen` was changed" in caplog.text
    assert shop.ask("read") == before


def test_harmless_methods_are_accepted(shop: Shop) -> None:
    shop.deploy(Keeper)
    for _ in range(2):
        assert shop.call("harmless") == "at most 3RED"
    with pytest.raises(ConstantChanged):
        shop.call("attribute")


def test_a_cached_value_does_not_outlive_a_call(shop: Shop) -> None:
    shop.deploy(Keeper)
    for n in range(3):
        assert shop.call("sum") == n + 1
        shop.call("add", "a")


def test_a_call_is_undone_even_if_its_class_checks_first(shop: Shop) -> None:
    shop.deploy(Careless)
    assert shop.call("add") == 1
    with pytest.raises(ConstantChanged):
        shop.call("add", lasting=False)
    assert shop.call("add") == 2


def test_below_level_2_constants_may_be_changed(old: Shop) -> None:
    """Replaying such calls at level 2 has the same result."""
    old.deploy(Careless)
    assert [old.call("note") for _ in range(3)] == [1, 2, 3]
    old.log.append(encode_raise(2, ()))
    old.twin()
    assert old.call("add") == 4
    with pytest.raises(ConstantChanged):
        old.call("note")
    assert old.call("add") == 5
    twin = old.twin()
    assert twin.deployed("x").state().count == 5


def test_a_journal_is_replayed_without_checks_of_constants(
    old: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoints, "SMALL_BYTES", 100)
    old.deploy(Careless)
    old.call("note")
    snapshot = pickle.dumps(old.replica.snapshot())
    old.log.append(encode_raise(2, ()))
    twin = Replica()
    twin.restore(pickle.loads(snapshot))
    twin.apply(old.log.entries[-1])
    assert twin.digest() == old.replica.digest()


@paxos_ray.replicated
class Priced:
    """Has a large table."""

    prices = {f"article {n}": n for n in range(2 * MAX_COST)}  # noqa: RUF012

    def sell(self, article: str) -> int:
        return self.prices[article]

    def learn(self, article: str, price: int) -> None:
        self.prices[article] = price


def test_the_growth_of_a_large_constant_is_detected(shop: Shop) -> None:
    shop.deploy(Priced)
    assert shop.call("sell", "article 7") == 7
    with pytest.raises(ConstantChanged, match=r"`Priced\.prices`"):
        shop.call("learn", "another", 1)
    with pytest.raises(KeyError):
        shop.call("sell", "another")


@pytest.mark.parametrize("small", [1 << 16, 0])
def test_a_constant_in_the_state_becomes_a_copy_on_all_citizens(
    shop: Shop, small: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoints, "SMALL_BYTES", small)
    shop.deploy(Begins)
    newcomer = shop.twin()
    for number, expected in ((1, [1]), (2, [1, 2])):
        assert shop.call("add", number) == expected
    newcomer.apply(shop.log.entries[-2])
    newcomer.apply(shop.log.entries[-1])
    assert newcomer.digest() == shop.replica.digest()
    shop.call("again")
    newcomers = [newcomer, shop.twin()]
    newcomer.apply(shop.log.entries[-1])
    assert shop.call("add", 3) == [3]
    newcomers.append(shop.twin())
    for each in newcomers[:2]:
        each.apply(shop.log.entries[-1])
    assert {each.digest() for each in newcomers} == {shop.replica.digest()}
    assert shop.call("add", 4) == [3, 4]


def test_a_constant_in_the_state_is_kept_when_the_level_is_raised(old: Shop) -> None:
    old.deploy(Begins)
    assert [old.call("add", n) for n in (1, 2)] == [[1], [1, 2]]
    twin = old.twin()
    old.log.append(encode_raise(2, ()))
    assert old.call("add", 3) == [1, 2, 3]
    for entry in old.log.entries[-2:]:
        twin.apply(entry)
    assert twin.digest() == old.replica.digest()


@pytest.mark.may_log("the constants of UsesOdd will not be noticed")
def test_a_class_with_a_constant_that_cannot_be_inspected_is_deployed(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    shop.deploy(UsesOdd)
    assert shop.call("add") is True
    assert "constants of UsesOdd will not be noticed" in caplog.text


def test_two_objects_of_one_class_do_not_affect_each_other(shop: Shop) -> None:
    shop.deploy(Keeper, name="x")
    shop.deploy(Keeper, name="y")
    for name in ("x", "y", "x"):
        shop.call("add", "a", name=name)
        with pytest.raises(ConstantChanged):
            shop.call("attribute", name=name)


@pytest.mark.parametrize(
    "cls", [users.Diary, users.Cellar, users.Careful, users.Silence], ids=lambda cls: cls.__name__
)
def test_a_usual_class_has_no_constants_to_check(cls: type) -> None:
    assert not ConstantGuard(cls)
    assert DeployedClass(*pack_for_deployment(cls)).constants is None
