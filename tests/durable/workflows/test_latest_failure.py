"""Reports name the run that failed last, however long ago it was created."""

import pytest

from paxos_ray import context, workflow
from paxos_ray.cli.ui.monitor import _latest_rows, run_link
from paxos_ray.durable.status import alarms_of, describe_latest_failure
from paxos_ray.island.viewer import Viewer
from paxos_ray.machines.actors.calls import Store

pytestmark = pytest.mark.slow


class Order:
    @workflow
    async def place(self):
        await context().receive("go")
        raise ValueError("declined")


def test_failures_are_ordered_by_when_they_happened(paxos_island):
    orders = paxos_island.actors("orders", Order)
    runs = {key: orders[key].place.options(run_id=key).start() for key in "abcd"}

    def check_latest(*keys):
        summary = orders._ask(Store.summary)
        ((_, _, alarm),) = alarms_of("shop", "orders", summary, share=1)
        assert alarm.startswith(f"run {keys[0]!r}")
        assert describe_latest_failure("orders", summary).startswith(repr(keys[0]))
        assert tuple(run.id for run in Viewer(paxos_island).latest_failures("orders", 2)) == keys
        top_row, *_ = _latest_rows(Viewer(paxos_island), [orders.status()], "failed")
        assert top_row[0] == run_link("orders", keys[0], keys[0])

    for key in "dcba":
        runs[key].signal("go")
        paxos_island.advance(1_000)
    check_latest("a", "b")
    runs["a"].delete()
    check_latest("b", "c")
    runs["c"].retry()
    paxos_island.advance(1_000)
    check_latest("c", "b")
