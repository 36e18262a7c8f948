"""Orders with pinned runs, tenants, handlers and children. `client.py` loads this by its path. It
only uses the API of release 0.13.0."""

from pathlib import Path

import paxos_ray
from paxos_ray import Limit, context, step

RUN_ID = "order"
KEEP_FAILED_RUNS_S = 7 * 24 * 3600


def order_class(folder, unit):
    """A version of the class, which charges in this `unit`. Its effects are the lines of the file
    `ledger` in the `folder`. Cards are declined while the file `outage` exists."""

    def record(effect):
        with Path(folder, "ledger").open("a") as ledger:
            ledger.write(f"{context().key} {effect}\n")

    def charge():
        if Path(folder, "outage").exists():
            raise ConnectionError("the bank is away")
        record(f"charged in {unit}")

    class Order:
        def __init__(self):
            self.failures = 0

        @paxos_ray.workflow(pinned=True, on_failure="_failed")
        async def place(self):
            await step(record, "reserved")
            await context().receive("approved")
            await step(charge)

        def _failed(self, run, error):
            self.failures += 1

        @paxos_ray.query
        def handled(self):
            return self.failures

        @paxos_ray.workflow(pinned=True, on_failure="_retry_later")
        async def renew(self):
            await step(charge)

        @paxos_ray.workflow
        async def _retry_later(self, run, error):
            await context().receive("bank is back")
            run.retry()

        @paxos_ray.workflow
        async def pay_by_card(self):
            await step(charge)

        @paxos_ray.workflow
        async def check_out(self):
            card = context().actors["card"].pay_by_card.options(run_id=RUN_ID)
            child = await step(card.start)
            try:
                await step(child.result)
            except ConnectionError:
                await step(record, "invoiced")
            await context().receive("approved")

        @paxos_ray.workflow
        async def remind(self):
            await step.options(limit="mail")(record, "mailed")

        @paxos_ray.workflow
        async def track(self):
            return [await context().receive("parcel") for _ in range(2)]

    return Order


def deploy(island, folder, unit):
    """Deploy a version of the class. Each tenant may send one mail a day."""
    return island.actors(
        "orders",
        order_class(folder, unit),
        hosts=1,
        limits={"mail": Limit(each_tenant=Limit(rate=1, period_s=24 * 3600))},
        keep_failed_runs_s=KEEP_FAILED_RUNS_S,
    )
