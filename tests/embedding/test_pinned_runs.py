"""A pinned run of the program's own class does not depend on the files on disk."""

import importlib
import sys

import pytest

from tests.support.soon import until

SHOP = """
import paxos_ray

def price():
    return 100

class Shop:
    @paxos_ray.workflow(pinned=True)
    async def order(self, detached):
        await paxos_ray.context().receive("go")
        return await paxos_ray.step.options(detached=detached)(price)
"""


@pytest.mark.parametrize("detached", [False, True])
def test_saving_a_file_pauses_no_run(embed, tmp_path, monkeypatch, detached):
    file = tmp_path / "saved_shop.py"
    file.write_text(SHOP)
    monkeypatch.syspath_prepend(tmp_path)
    cls = importlib.import_module("saved_shop").Shop
    monkeypatch.setitem(sys.modules, "saved_shop", sys.modules.pop("saved_shop"))
    run = embed().actors("shops", cls)["ann"].order.start(detached)
    until(lambda: run.status().state == "waiting")
    file.write_text(SHOP.replace("100", "2500"))
    run.signal("go")
    until(lambda: run.status().state in ("completed", "paused"))
    assert not run.status().error
    assert run.result() == 100
