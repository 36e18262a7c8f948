"""What a client can do while its worker runs."""

import asyncio
import pickle

import httpx
import pytest
from fastapi import FastAPI

import paxos_ray
import paxos_ray.testing
from paxos_ray.http import router
from tests.remote_clients.orders import Item, Order, OutOfStock
from tests.support.soon import SOON_S


@pytest.fixture
def orders(served):
    return served.attach().actors("orders")


def test_results_and_exceptions_have_the_clients_classes(orders):
    assert orders["ann"].reserve(Item("rope")) == Item("ROPE")
    with pytest.raises(OutOfStock) as raised:
        orders["ann"].reserve(Item("anchor"))
    assert raised.value.item == Item("anchor")


def test_a_run_with_a_large_value_can_be_followed(orders):
    value = bytes(range(256)) * 40_000
    run = orders["bob"].place.start(value)
    run.signal("paid")
    assert [item.value for item in run.follow()] == ["placed", "paid"]
    assert run.result(SOON_S) == value


def test_actors_can_be_created(orders):
    orders.create.send("sent")
    assert orders.create("created", timeout_s=SOON_S).add() == 1
    for key in ("sent", "created"):
        with pytest.raises(paxos_ray.ActorExists):
            asyncio.run(orders.create_async(key))


def test_async_calls(orders):
    async def main():
        run = await orders["cid"].place.start_async(Item("rope"))
        await run.signal_async("paid")
        return await run.result_async(), await (await orders["cid"].add.submit(2))

    assert asyncio.run(main()) == (Item("rope"), 2)


def test_objects_watches_and_backups(served, tmp_path):
    island = served.attach()
    prices = island.map("prices", of=Item)
    with prices.watch() as watch:
        prices.put("a", Item("rope"))
        assert watch.next(SOON_S).key == "a"
    island.large_map("files").put("a", bytes(50 << 20))
    assert island.large_map("files").get("a") == bytes(50 << 20)
    assert island.backup(tmp_path / "backup").size


def test_handles_can_be_passed_and_pickled(served, orders):
    assert orders["dan"].add_to(orders["eve"]).add() == 2
    assert pickle.loads(pickle.dumps(orders["eve"])).add() == 3
    assert pickle.loads(pickle.dumps(served.attach())).actors("orders")["eve"].add() == 4


@pytest.mark.folder_only
def test_all_spellings_of_a_folder_share_one_session(served, tmp_path, monkeypatch):
    (tmp_path / "link").symlink_to(served.folder / "state")
    monkeypatch.chdir(served.folder)
    token = served.attach().lock("till").acquire()
    for storage in ("state", "./state/", tmp_path / "link", (served.folder / "state").as_uri()):
        island = paxos_ray.attach("shop", storage=storage, timeout_s=SOON_S)
        assert island._client is served.attach()._client
        island.lock("till").renew(token)


def test_a_client_cannot_act_as_the_worker(served):
    island = served.attach()
    for call in (lambda: island.actors("more", Order), island.shutdown, island.serve_forever):
        with pytest.raises(paxos_ray.InvalidArgument, match="a client"):
            call()
    with pytest.raises(paxos_ray.InvalidArgument if served.gateway else paxos_ray.ClusterTooSmall):
        island.scale(3)
    with pytest.raises(paxos_ray.UnknownObject):
        island.actors("more")["ann"].add()


def test_a_wrong_secret_fails_the_first_call(served):
    with pytest.raises(paxos_ray.WrongSecret):
        served.attach(secret="x" * 20).counter("sold").increment()


@pytest.mark.parametrize(
    "options", [{"storage": ""}, {"storage": 3}, {"storage": "s3://a/b"}, {"timeout_s": -1}]
)
def test_invalid_arguments(options):
    with pytest.raises(paxos_ray.InvalidArgument):
        paxos_ray.attach("shop", **{"storage": "state", **options})


def test_a_router_can_be_a_client(served, orders):
    app = FastAPI()
    app.include_router(
        router(
            "orders",
            Order,
            island="shop",
            **served.place,
            methods=["add", "reserve"],
            errors={OutOfStock: 409},
        )
    )
    web = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost")
    assert asyncio.run(web.post("/fay/add", json={"count": 4})).json() == 4
    assert orders["fay"].add() == 5
    refused = asyncio.run(web.post("/fay/reserve", json={"item": {"name": "anchor"}}))
    assert refused.status_code == 409


def test_a_test_island_takes_over_existing_handles(served, orders):
    assert orders["gil"].add(10) == 10
    for name in (["shop"], []):
        with paxos_ray.testing.island(*name) as island:
            island.actors("orders", Order)
            assert orders["gil"].add() == 1
            assert served.attach().actors("orders")["gil"].add() == 2
        with pytest.raises(paxos_ray.IslandShutDown):
            orders["gil"].add()
    assert served.attach().actors("orders")["gil"].add() == 11


def test_the_fixture_replaces_any_folder(shop, paxos_island):
    shop.attach().counter("sold").increment()
    assert paxos_island.counter("sold").increment() == 2
    assert not list(shop.folder.iterdir())


@pytest.mark.folder_only
def test_the_worker_can_attach_to_its_own_folder(shop, served, embed):
    client = shop.attach()
    for count in (1, 2):
        island = embed()
        assert client.counter("own").increment() == count
        assert client._client.core is island._client
        assert served.attach().counter("own").increment(10) == 10 * count
        island.shutdown()
