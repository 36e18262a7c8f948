"""An idle host still notices that an undo has been waiting for too long."""

import paxos_ray
from paxos_ray import context, step
from tests.support.soon import until


class Trip:
    @paxos_ray.workflow
    async def ignore(self):
        await context().receive("never")

    @paxos_ray.workflow
    async def book(self, hotel):
        try:
            await step(hotel.ask, "book", timeout_s=0)
        except paxos_ray.TimedOut:
            await step.options(undo=True, grace_s=1)(str, "unbooked")


def test_a_waiting_undo_raises_an_alarm(embed):
    island = embed()
    trips = island.actors("trips", Trip)
    trips["a"].book.start(trips["hotel"].ignore.start())
    until(lambda: "is waiting for a request to the run" in str(island.status().alarms))
