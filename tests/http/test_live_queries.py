"""A live query over HTTP."""

import paxos_ray


class Parcel:
    stage = "new"

    @paxos_ray.workflow
    async def deliver(self) -> None:
        while True:
            self.stage = await paxos_ray.context().receive("stage")

    @paxos_ray.query(live=True)
    def current_stage(self) -> str:
        return self.stage


def test_a_query_sees_the_open_run(paxos_island, listen):
    from fastapi import FastAPI

    from paxos_ray.http import router

    parcels = paxos_island.actors("parcels", Parcel, hosts=1)
    app = FastAPI()
    app.include_router(router(parcels, Parcel, methods=["current_stage"]), prefix="/parcels")
    web = listen(app, "/parcels")
    assert web.get("/ann/current_stage").status_code == 404
    run = parcels["ann"].deliver.start()
    run.signal("stage", "paid")
    assert parcels["ann"].current_stage() == "paid"
    assert web.get("/ann/current_stage").json() == "paid"
