"""A class with a live query. The clients of both releases run this file."""

import paxos_ray


def deploy_parcels(island):
    """Only for the new release."""

    class Parcel:
        stage = "new"

        @paxos_ray.workflow
        async def deliver(self):
            self.stage = "sent"
            while True:
                self.stage = await paxos_ray.context().receive("stage")

        @paxos_ray.query(live=True)
        def now(self):
            return self.stage

    return island.actors("parcels", Parcel, hosts=1, source=False)


def follow_parcel(island):
    """The answers of the query before and after a signal."""
    parcel = island.actors("parcels")["parcel"]
    run = parcel.deliver.start()
    before = parcel.now()
    run.signal("stage", "paid")
    return [before, parcel.now()]
