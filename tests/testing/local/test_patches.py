"""The hosts of a test island call the test's own mocks, although they run copies of its code."""

import importlib
import sys
from unittest import mock

import pytest

from paxos_ray import testing
from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow

SHOP = """
import dataclasses
from paxos_ray import context, step, workflow

class Declined(Exception):
    pass

@dataclasses.dataclass
class Bill:
    cents: int

    def settle(self):
        return charge(self)

class Gateway:
    def send(self):
        return "real"

gateway = Gateway()

def charge(bill):
    return "real"

async def notify():
    return "real"

def migrate(shop):
    shop.migrated = charge(None)

class Shop:
    migrated = None

    def pay(self):
        self.bill = Bill(5)
        try:
            return self.bill.settle()
        except Declined:
            return "declined"

    def read(self, name):
        return getattr(self, name)

    def send(self):
        return gateway.send()

    def connect(self):
        with gateway as session:
            return session.bills[0] == Bill(5)

    @workflow
    async def order(self, detached):
        chosen = step.options(attempts=1, detached=detached)
        return await chosen(charge, Bill(5)), await chosen(notify)

    @workflow(pinned=True)
    async def slow(self):
        first = await step(charge, None)
        await context().receive("go")
        return first, await step(charge, None)
"""


@pytest.fixture
def island():
    with testing.island() as made:
        yield made


@pytest.fixture
def shop(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "patched_shop.py").write_text(SHOP)
    yield importlib.import_module("patched_shop")
    del sys.modules["patched_shop"]


@pytest.fixture
def deploy(island, shop):
    return lambda **options: island.actors("shops", shop.Shop, hosts=1, **options)["ann"]


@pytest.fixture(params=["patched before", "patched after"])
def actor(request, deploy):
    """Returns the actor, which is deployed either now or by that call."""
    if request.param == "patched before":
        return deploy
    deployed = deploy()
    return lambda: deployed


def test_the_mock_is_called_with_the_classes_of_the_test(island, shop, actor):
    with mock.patch("patched_shop.charge", return_value="mock") as charge:
        ann = actor()
        assert ann.pay() == "mock"
        charge.assert_called_once_with(shop.Bill(5))
        island.kill_hosts()
        charge.side_effect = shop.Declined("no")
        assert ann.pay() == "declined"


@pytest.mark.parametrize("detached", [False, True])
def test_a_mock_can_be_a_step(shop, actor, detached):
    with mock.patch("patched_shop.charge", return_value="paid") as charge:
        ann = actor()
        with mock.patch("patched_shop.notify", return_value="sent") as notify:
            assert ann.order.start(detached).result(SOON_S) == ("paid", "sent")
    charge.assert_called_once_with(shop.Bill(5))
    notify.assert_awaited_once()


def test_a_mocked_step_keeps_the_name_of_its_function(island, actor):
    with mock.patch("patched_shop.charge", return_value="paid") as charge:
        ann = actor()
        with island.kill_at("charge"):
            assert ann.order.start(False).result(SOON_S) == ("paid", "real")
    assert charge.call_count == 2


def test_a_step_can_return_a_mock(actor):
    with mock.patch("patched_shop.charge") as charge:
        assert actor().order.start(False).result(SOON_S) == (charge.return_value, "real")


@pytest.mark.parametrize("by_mock", [False, True])
def test_a_plain_function_records_its_calls(shop, actor, monkeypatch, request, by_mock):
    bills = []

    def charge(bill):
        bill.cents += 1
        bills.append(bill)

    if by_mock:
        patch = mock.patch.object(shop, "charge", charge)
        patch.start()
        request.addfinalizer(patch.stop)
    else:
        monkeypatch.setattr(shop, "charge", charge)
    ann = actor()
    ann.pay()
    assert bills == [ann.read("bill")] == [shop.Bill(6)]


@pytest.mark.parametrize(
    ("owner", "autospec"), [("gateway", None), ("Gateway", None), ("Gateway", True), ("Shop", True)]
)
def test_a_method_is_patched(shop, deploy, owner, autospec):
    ann = deploy()
    target = getattr(shop, owner)
    with mock.patch.object(target, "send", return_value="mock", autospec=autospec) as send:
        assert ann.send() == "mock"
    send.assert_called_once()


@pytest.mark.parametrize("owner", ["gateway", "Gateway"])
def test_a_method_is_patched_before_the_deployment(shop, deploy, owner):
    with mock.patch.object(getattr(shop, owner), "send", return_value="mock") as send:
        assert deploy().send() == "mock"
    send.assert_called_once_with()


def test_a_mock_keeps_its_special_methods(shop, actor):
    with mock.patch("patched_shop.gateway") as gateway:
        gateway.__enter__.return_value.bills = [shop.Bill(5)]
        assert actor().connect()
    gateway.__exit__.assert_called_once()


@pytest.mark.parametrize("target", ["charge", "Shop.pay"])
def test_a_later_patch_is_undone(deploy, target):
    ann = deploy()
    with mock.patch(f"patched_shop.{target}", return_value="mock"):
        assert ann.pay() == "mock"
    assert ann.pay() == "real"


def test_a_deployed_patch_stays(island, deploy):
    with mock.patch("patched_shop.charge", return_value="mock") as charge:
        ann = deploy()
    island.kill_hosts()
    assert ann.pay() == "mock"
    charge.assert_called_once()


def test_a_migration_calls_the_mock(shop, deploy):
    deploy().pay()
    ann = deploy(migrate=shop.migrate)
    with mock.patch("patched_shop.charge", return_value="mock"):
        assert ann.read("migrated") == "mock"


def test_a_new_definition_waits_for_its_deployment(shop, deploy):
    ann = deploy()
    importlib.reload(shop)
    shop.charge = lambda bill: "new"
    assert ann.pay() == "real"
    assert deploy().pay() == "new"


@pytest.mark.parametrize("is_released", [False, True])
def test_a_pinned_run_gets_a_patch_unless_that_is_deployed(
    island, shop, deploy, monkeypatch, is_released
):
    run = deploy().slow.start()
    island.advance(0)
    monkeypatch.setattr(shop, "charge", lambda bill: "new")
    if is_released:
        deploy()
    run.signal("go")
    assert run.result(SOON_S) == ("real", "real" if is_released else "new")
