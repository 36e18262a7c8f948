"""The hosts of an embedded island run the program's own classes, functions and variables."""

import io
import logging
import pdb
import random
import threading
import time
from dataclasses import dataclass
from unittest import mock

import pytest

import paxos_ray

charges = []
lock = threading.Lock()
dice = random.Random(1)


@dataclass
class Receipt:
    cents: int


def charge(cents):
    with lock:
        charges.append(cents)
    logging.getLogger("shop").warning("charged %d", cents)
    return Receipt(cents)


class Order:
    def kind(self):
        return id(type(self)), id(Receipt), dice.random() < 1

    def pay(self, cents):
        self.receipt = charge(cents)
        return self.receipt

    @paxos_ray.workflow
    async def place(self, cents, detached=False):
        return await paxos_ray.step.options(detached=detached)(charge, cents)

    @paxos_ray.workflow
    async def place_inline(self, cents):
        return await paxos_ray.step.options(detached=True)(lambda: charge(cents))


@pytest.fixture
def orders(embed):
    charges.clear()
    return embed().actors("orders", Order)


def test_all_code_shares_the_variables_of_the_program(orders, caplog):
    order = orders[1]
    assert order.kind() == (id(Order), id(Receipt), True)
    results = [order.pay(1), order.place(2), order.place(3, detached=True), order.place_inline(4)]
    assert results == [Receipt(1), Receipt(2), Receipt(3), Receipt(4)]
    assert charges == [1, 2, 3, 4]
    records = caplog.get_records("setup") + caplog.records
    assert [each.getMessage() for each in records] == [f"charged {n}" for n in charges]


def test_mocks_apply_everywhere(orders):
    with mock.patch(f"{__name__}.charge", return_value="mocked") as mocked:
        order = orders[1]
        assert {order.pay(1), order.place(2), order.place(3, detached=True)} == {"mocked"}
    assert mocked.call_count == 3
    with mock.patch.object(Order, "pay", return_value="method"):
        assert order.pay(4) == "method"
    assert not charges


def test_a_class_can_be_passed_while_a_mock_is_active(embed):
    with mock.patch(f"{__name__}.charge", return_value="mocked"):
        orders = embed().actors("orders", Order)
        assert orders[1].place(1) == "mocked"
    assert orders[1].place(1) == Receipt(1)


def test_a_class_that_has_run_is_not_deployed_again(embed, orders):
    before = orders.status()
    orders[1].place(1)
    after = embed().actors("orders", Order).status()
    assert (after.version, after.hosts) == (before.version, before.hosts)


def test_a_class_in_a_function_shares_its_variables(embed):
    seen = []
    called = threading.Event()

    class Note:
        def add(self, text):
            seen.append(text)
            called.set()

    embed().actors("notes", Note)[1].add("a")
    assert called.is_set()
    assert embed().actors("notes", Note).status().version == 1
    assert seen == ["a"]


def test_a_debugger_fails_no_run(embed, monkeypatch, caplog):
    screen = io.StringIO()

    class Debugger(pdb.Pdb):
        def preloop(self):
            time.sleep(0.1)  # the host ticks meanwhile

    def set_trace():
        import sys

        commands = io.StringIO("p cents\nnext\nlist\ncontinue\n")
        debugger = Debugger(stdin=commands, stdout=screen, nosigint=True, readrc=False)
        debugger.use_rawinput = False
        debugger.set_trace(sys._getframe(1))

    def double(cents):
        breakpoint()
        cents *= 2
        return cents

    class Till:
        @paxos_ray.workflow
        async def ring(self, cents):
            cents = await paxos_ray.step(double, cents)
            breakpoint()
            cents += 1
            return cents

    monkeypatch.setattr("sys.breakpointhook", set_trace)
    assert embed().actors("tills", Till)[1].ring(21) == 43
    assert "(Pdb) 21" in screen.getvalue()
    assert "(Pdb) 42" in screen.getvalue()
    assert not caplog.records
