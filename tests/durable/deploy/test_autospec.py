"""Mocks with `autospec=True` that are active during a pickled deployment."""

from unittest import mock

import pytest

from paxos_ray import testing
from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow

SHOP = """
from paxos_ray import step, workflow

class Gateway:
    def send(self, cents):
        return "real"

gateway = Gateway()

def charge(cents):
    return "real"

async def notify():
    return "real"

class Shop:
    def pay(self):
        return charge(5), gateway.send(5), Gateway().send(5)

    def greet(self, name):
        return "real"

    @workflow
    async def order(self):
        return await step.options(detached=True)(charge, 5), await step(notify)
"""


@pytest.fixture
def deploy(project):
    shop = project.release({"shop/orders.py": SHOP})
    with testing.island() as island:
        yield lambda: island.actors("shops", shop.Shop, source=False, hosts=1)[1]


def patch(name, **options):
    return mock.patch(f"shop.orders.{name}", autospec=True, **options)


def test_functions(deploy):
    with patch("charge", return_value="paid") as charge, patch("notify", return_value="sent"):
        shop = deploy()
        assert shop.pay() == ("paid", "real", "real")
        charge.assert_called_once_with(5)
        assert deploy().order.start().result(SOON_S) == ("paid", "sent")


def test_methods(deploy):
    with patch("Gateway.send", return_value="sent"), patch("Shop.greet", return_value="hi"):
        shop = deploy()
        assert shop.pay() == ("real", "sent", "sent")
        assert shop.greet("Ann") == "hi"
        shop.greet.send(name="Ann")


def test_classes_and_instances(deploy):
    with patch("gateway") as instance, patch("Gateway") as cls:
        instance.send.return_value = "instance"
        cls.return_value.send.return_value = "class"
        assert deploy().pay() == ("real", "instance", "class")
