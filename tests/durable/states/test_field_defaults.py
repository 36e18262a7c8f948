"""A parameter whose default is pydantic's `Field`, in calls from Python."""

from uuid import uuid4

import pytest
from pydantic import Field

import paxos_ray
from paxos_ray.durable.runtime import activations
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

# `validate_call` refers to its module's globals. In a test module, these lead to pytest's session.
VALIDATED = """
from pydantic import Field, validate_call

class Order:
    @validate_call
    def validated(self, begin: int = Field(2, alias="start")):
        return begin
"""


def echo(value):
    return value


def fail():
    raise LookupError("no default")


class Order:
    def __init__(self, rush: bool = Field(False)):
        self.seen = [rush]

    def place(self, count, gift: bool = Field(False), *, notes: list = Field([])):  # noqa: B008
        notes.append(count)
        self.seen.append(gift)
        return gift, notes

    @paxos_ray.query
    def history(self, most: int = Field(9)):
        return self.seen[:most]

    @paxos_ray.workflow
    async def ship(self, _data=b"", gift: bool = Field(False), id=Field(default_factory=uuid4)):  # noqa: B008
        first = await paxos_ray.step(echo, (bool(gift), str(id)))
        if await paxos_ray.context().receive("again"):
            await paxos_ray.context().continue_as_new()
        assert first == (bool(gift), str(id))
        return bool(gift)

    @paxos_ray.workflow
    async def broken(self, value=Field(default_factory=fail)):  # noqa: B008
        return value


@pytest.fixture
def order(paxos_island):
    return paxos_island.actors("orders", Order, hosts=1)[1]


def test_calls_messages_queries_and_the_constructor_get_defaults(order):
    assert order.place(1) == (False, [1])
    assert order.place(2, True) == (True, [2])
    assert order.place(3, gift=None, notes=[0]) == (None, [0, 3])
    order.place.send(4)
    until(lambda: order.history() == [False, False, True, None, False])


def test_validate_call_supplies_its_own_defaults(paxos_island, project):
    shop = project.release({"shop/orders.py": VALIDATED})
    order = paxos_island.actors("orders", shop.Order, hosts=1)[1]
    assert (order.validated(), order.validated(start=3)) == (2, 3)


@pytest.mark.parametrize("size", [0, 5 << 20])
def test_a_replay_gets_the_same_defaults(paxos_island, order, size):
    run = order.ship.start(bytes(size))
    until(lambda: run.status().state == "waiting")
    paxos_island.kill_hosts()
    run.signal("again", False)
    assert run.result(SOON_S) is False


def test_a_continuation_gets_defaults(order):
    run = order.ship.start(gift=True)
    run.signal("again", True)
    run.signal("again", False)
    assert run.result(SOON_S) is False


def test_a_failing_factory_pauses_the_run(order):
    run = order.broken.start()
    until(lambda: run.status().state == "paused")
    assert "no default" in run.status().error


def test_an_earlier_run_replays_as_recorded_with_a_warning(
    paxos_island, order, monkeypatch, caplog
):
    with monkeypatch.context() as patch:
        # Hosts before 0.16 recorded no defaults.
        patch.setattr(activations, "record_defaults", lambda _code, _method, start: start)
        run = order.ship.start(id=1)
        until(lambda: run.status().state == "waiting")
    paxos_island.kill_hosts()
    run.signal("again", False)
    assert run.result(SOON_S) is True
    assert "gets the Field itself for `gift`" in caplog.text


def test_a_deployment_warns_about_direct_calls(paxos_island, caplog):
    class Reorder(Order):
        def repeat(self):
            return self.place(1)

    paxos_island.actors("orders", Reorder, hosts=1)
    assert "a parameter of place has a Field" in caplog.text
