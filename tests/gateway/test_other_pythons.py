"""A client whose Python version differs from the island's.

The client is the Python that PAXOS_RAY_NEXT_PYTHON names. Without that variable, it is this
Python with another version number, which exercises the same code but cannot crash.
"""

import os
import re
import sys

import pytest

from tests.remote_clients.shop import Shop
from tests.shown import ROOT
from tests.support.logged_errors import python_path

pytestmark = pytest.mark.slow

PRETEND = """
from paxos_ray.machines.user_code import stored_code
stored_code.PYTHON = "3.99"
"""

WORKER = """
from dataclasses import dataclass

@dataclass
class Receipt:
    cents: int

class Tools:
    def apply(self, function, value):
        return function(value)

    def function(self, has_text=True):
        return (lambda: 1) if has_text else eval("lambda: 1")

    def receipt(self):
        return Receipt(5)

island = paxos_ray.embed("shop", storage="state", storage_sync=False)
island.actors("orders", Order)
island.actors("tools", Tools)
island.large_map("files").put("function", lambda: 1)
note("ready")
island.serve_forever()
"""

CLIENT = """
from tests.remote_clients.orders import Item, OutOfStock

island = paxos_ray.attach("shop", **PLACE)
assert island.counter("sold").increment() == 1
island.map("items", of=Item).put("a", Item("rope"))
assert island.map("items", of=Item).get("a") == Item("rope")
island.large_map("files").put("a", [Item("rope")] * 3)
assert island.large_map("files").get("a") == [Item("rope")] * 3
order = island.actors("orders")["ann"]
assert order.reserve(Item("rope")) == Item("ROPE")
try:
    order.reserve(Item("anchor"))
except OutOfStock:
    note("raised")

def double(number):
    return 2 * number

tools = island.actors("tools")["a"]
assert tools.apply(double, 4) == 8  # it is sent as source
assert tools.function()() == island.large_map("files").get("function")() == 1
assert repr(tools.receipt()) == "Receipt(cents=5)"
without_source = lambda: tools.apply(eval("lambda value: value"), 1)
for call in (without_source, tools.function(has_text=False)):
    try:
        call()
    except Exception as error:
        note(repr(str(error)))
assert order.add() == 1
"""


def test_values_cross_and_code_without_text_fails_with_both_versions(
    tmp_path, gateways, monkeypatch
):
    other = os.environ.get("PAXOS_RAY_NEXT_PYTHON")
    with Shop(tmp_path, gateways) as shop:
        shop.run(WORKER)
        shop.await_note("ready")
        island_version = "{}.{}".format(*sys.version_info)
        monkeypatch.setenv("PYTHONPATH", python_path(ROOT))
        monkeypatch.setattr(sys, "executable", other or sys.executable)
        shop.finish(CLIENT if other else PRETEND + CLIENT)
        _, raised, *errors = shop.notes
    assert raised == "raised"
    assert len(errors) == 2
    for error in errors:
        assert island_version in error
        assert len(re.findall(r"\b3\.\d+\b", error)) == 2, error
