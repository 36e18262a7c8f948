"""The alarm for a paused run says that database models must be shared before it is pinned."""

import pytest

from paxos_ray import Source
from paxos_ray.durable.status import alarms_of
from paxos_ray.machines.actors.calls import Store
from tests.durable.source.projects import project  # noqa: F401 - a fixture
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

# Django can be set up only once per process, so this imitates its metaclass.
MODELS = """
    ModelBase = type("ModelBase", (type,), {"__module__": "django.db.models.base"})

    class Invoice(metaclass=ModelBase):
        pass
"""

ORDERS = """
    from paxos_ray import context, step, workflow
    from shop import models

    class Order:
        @workflow
        async def place(self):
            total = await step(int, "1")
            await context().receive("go")
            return total
"""


def test_the_alarm_names_the_modules_to_share(paxos_island, project):  # noqa: F811
    def alarm():
        alarms = alarms_of("shop", "orders", orders._ask(Store.summary), share=1)
        return " ".join(each.text for each in alarms)

    first = project.release({"shop/models.py": MODELS, "shop/orders.py": ORDERS})
    orders = paxos_island.actors("orders", first.Order, source=True)
    run = orders["ann"].place.start()
    until(lambda: run.status().state == "waiting")
    second = project.release({"shop/orders.py": ORDERS.replace('"1"', '"2"')})
    paxos_island.actors("orders", second.Order, source=True)
    run.signal("go")
    until(lambda: run.status().state == "paused")
    assert "Source(shared=['shop.models']) and then use `runs pin`" in alarm()

    paxos_island.actors("orders", second.Order, source=Source(shared=["shop.models"]))
    assert "code, use `runs pin`" in alarm()
    run.pin()
    assert run.result(SOON_S) == 1
