"""A pinned run that meets a later release."""

from typing import Any

from paxos_ray import Source
from tests.durable.runs import reaches
from tests.support.soon import SOON_S

ORDERS = """
import paxos_ray
{top}

def work():
    return {result}

class Order:
    @paxos_ray.workflow(pinned=True)
    async def place(self):
        await paxos_ray.context().receive("go")
        return await paxos_ray.step({step})
"""


def orders(top: str = "", result: str = "None", step: str = "work") -> dict[str, str]:
    """The module of the class, whose run returns the result of one step."""
    return {"shop/orders.py": ORDERS.format(top=top, result=result, step=step)}


def result_after_release(island, project, first, second, **options) -> Any:
    """Start a run with the `first` files, and let it end after the `second` were released."""
    group = island.actors("orders", project.release(first).Order, source=Source(**options))
    reaches(run := group[1].place.start(), "waiting")
    island.actors("orders", project.release(second).Order, source=True)
    run.signal("go")
    return run.result(SOON_S)
