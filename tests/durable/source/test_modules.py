"""A pinned run has its own version of all modules and files, under their ordinary names."""

import gc
import sys

import pytest

import paxos_ray
from paxos_ray import InvalidClass, Source
from paxos_ray.durable.data.deployment_fields import SourceRecord
from paxos_ray.durable.source.folders import unpacked
from paxos_ray.durable.source.modules import PrefixedVersion
from paxos_ray.durable.source.pieces import SourceFiles
from tests.durable.runs import reaches
from tests.durable.source.projects import stored_bytes
from tests.support.soon import SOON_S

ORDERS = """
import importlib, importlib.resources, logging, pathlib, pkgutil, paxos_ray, pydantic
import shop.prices, shop.metrics, helpers
from concurrent.futures import ThreadPoolExecutor
from paxos_ray import context, step
from .prices import Declined, Quote

class Cart(pydantic.BaseModel):
    line: Line

class Line(pydantic.BaseModel):
    price: int = shop.prices.PRICE

def quote():
    return Quote(), quote

def decline():
    raise Declined()

def prices():
    from shop import late
    import shop.late as alias
    logging.getLogger(__name__).warning("billed")
    shop.metrics.CALLS.append(late.PRICE)
    large = context().island.large_map("quotes")
    large.put("own", Quote())
    with ThreadPoolExecutor() as pool:
        in_thread = pool.submit(lambda: importlib.import_module("shop.late")).result()
    return [
        helpers.PRICE, late.PRICE, alias.PRICE, in_thread.PRICE, Cart(line={}).line.price,
        importlib.import_module(".late", "shop").PRICE,
        int(importlib.resources.files("shop").joinpath("price.txt").read_text()),
        int(pkgutil.get_data("shop", "price.txt")),
        int(pathlib.Path(__file__).with_name("price.txt").read_text()),
        large.get("own").price(),
        context().island.actors("orders", Order)["other"].plain().price(),
    ]

class Order:
    def plain(self):
        return getattr(self, "quote", Quote())

    @paxos_ray.workflow(pinned=True)
    async def place(self, given):
        before, function = await step(quote)
        signal = await context().receive("go")
        self.quote, _ = await step(function)
        try:
            await step(decline)
        except Declined as error:
            found = [each.price() for each in (given, before, signal, self.quote, error)]
        found.append(await step(pkgutil.resolve_name, "shop.late:PRICE"))
        return found + await step(prices) + await step.options(detached=True)(prices)
"""

PRICES = """
PRICE = {}

class Quote:
    def price(self):
        return PRICE

class Declined(Quote, Exception):
    pass
"""


def release(project, price, **others):
    files = {
        "shop/orders.py": ORDERS,
        "shop/prices.py": PRICES.format(price),
        "shop/late.py": f"PRICE = {price}",
        "shop/metrics.py": "CALLS = []",
        "shop/price.txt": str(price),
        "helpers.py": f"PRICE = {price}",
    }
    return project.release(files | {f"shop/{name}.py": text for name, text in others.items()})


def test_each_pinned_run_bills_its_own_price(island, project, without_trial, caplog):
    runs = {}
    for price in 100, 250, 400:
        shop = release(project, price)
        orders = island.actors("orders", shop.Order, source=Source(shared="shop.metrics"))
        runs[price] = orders[price].place.start(shop.Quote())
        reaches(runs[price], "waiting")
    assert paxos_ray.check_runs(orders, shop.Order).has_passed
    for price, run in runs.items():
        run.signal("go", shop.Quote())
        assert run.result(SOON_S) == [price] * 28
        assert orders[price].plain().price() == 400
    assert shop.shop.metrics.CALLS == [100, 100, 250, 250, 400, 400]
    assert {each.name for each in caplog.records if each.msg == "billed"} == {"shop.orders"}
    assert b"_paxos_ray_" not in stored_bytes(island)


def test_a_run_moves_to_the_current_version(island, project, without_trial):
    shop = release(project, 100)
    orders = island.actors("orders", shop.Order, source=True)
    reaches(run := orders[1].place.start(shop.Quote()), "waiting")
    shop = release(project, 250)
    island.actors("orders", shop.Order)
    orders.move_runs(run)
    run.signal("go", shop.Quote())
    assert set(run.result(SOON_S)) == {250}


def test_the_modules_of_unused_versions_are_dropped():
    for number in range(3):
        files = SourceFiles({"prices.py": b"PRICE = %d" % number})
        record = SourceRecord(files.digest, ["prices"], "prices", "", [], [], [])
        folder = unpacked(files.digest, lambda files=files: files)
        assert number == PrefixedVersion.of(record, lambda f=folder: f).module("prices").PRICE
        gc.collect()
    assert len([name for name in sys.modules if name.partition(".")[2] == "prices"]) == 1


@pytest.mark.slow
def test_a_deployment_names_the_modules_that_cannot_run_twice(island, project, monkeypatch):
    pytest.importorskip("prometheus_client")
    monkeypatch.setattr("prometheus_client.REGISTRY.register", lambda _: None)  # in this process
    counter = "import prometheus_client\nprometheus_client.Counter({!r}, '')".format
    shop = release(project, 1, metrics=counter("orders"), late=counter("late"))
    with pytest.raises(InvalidClass, match="Duplicated") as raised:
        island.actors("orders", shop.Order, source=True)
    assert "Source(shared=['shop.metrics', 'shop.late'])" in str(raised.value)
    assert 'File "shop/metrics.py", line 2' in str(raised.value)
    island.actors("orders", shop.Order, source=Source(shared=["shop.metrics", "shop.late"]))

    shop = release(project, 1, orders=ORDERS + counter("own"))
    with pytest.raises(InvalidClass, match=r"shop\.orders cannot run twice.*module of its own"):
        island.actors("orders", shop.Order)
