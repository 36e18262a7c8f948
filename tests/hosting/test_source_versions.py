"""On nodes without the application's files, each run has its own version number, templates and
enums."""

import pytest

import paxos_ray
from paxos_ray import InvalidClass, Source
from paxos_ray.durable.source import selection
from tests.durable.runs import reaches
from tests.durable.source.projects import project  # noqa: F401 - a fixture

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")]

LIMIT_S = 300

ORDERS = """
import jinja2, paxos_ray, ray, shop
from paxos_ray import step
from shop import models
from shop.status import Status

templates = jinja2.Environment(loader=jinja2.PackageLoader("shop"))

def read():
    price = templates.get_template("price.txt").render()
    return shop.__version__, price, models.PAID is Status.PAID

def in_task():
    return ray.get(ray.remote(num_cpus=0)(read).remote())

class Order:
    @paxos_ray.workflow(pinned=True)
    async def place(self):
        await paxos_ray.context().receive("go")
        return [await step(read), await step.options(detached=True)(read), await step(in_task)]
"""


def files(version, price):
    return {
        "shop/__init__.py": "from importlib.metadata import version\n__version__ = version('shop')",
        "shop/orders.py": ORDERS,
        "shop/models.py": "from shop.status import Status\nPAID = Status.PAID",
        "shop/status.py": "import enum\nStatus = enum.Enum('Status', 'PAID')",
        "shop/templates/price.txt": price,
        "shop-0.dist-info/METADATA": f"Name: shop\nVersion: {version}\n",
    }


def test_hosts_detached_steps_and_tasks_have_their_version(cluster, project, monkeypatch, caplog):  # noqa: F811
    island = paxos_ray.launch("source-versions", 1, parliament_floor=1)
    options = {"source": Source(shared="shop.models"), "hosts": 1}
    try:
        first = project.release(files("1.0", "100")).Order
        with monkeypatch.context() as patch:
            patch.setattr(selection, "metadata_files", lambda *_: {})  # as in release 0.14
            with pytest.raises(InvalidClass, match="No package metadata"):
                island.actors("orders", first, **options)
        orders = island.actors("orders", first, **options)
        island.actors("orders", first, **options)
        reaches(run := orders[1].place.start(), "waiting")
        island.actors("orders", project.release(files("2.0", "250")).Order, **options)
        run.signal("go")
        assert run.result(LIMIT_S) == [("1.0", "100", True)] * 3
        assert not [each for each in caplog.messages if "cannot test" in each or "newer" in each]
    finally:
        island.shutdown()
