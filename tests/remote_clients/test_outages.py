"""Clients whose worker is late, restarts or is restored."""

import asyncio
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest

import paxos_ray
from paxos_ray.client.outages import outages
from paxos_ray.durable.workflows.client import asking
from paxos_ray.embedding import command_server
from paxos_ray.remote_clients import attached_proxy, island_proxy
from paxos_ray.remote_clients.routing_client import folder_client
from paxos_ray.remote_clients.stored_folder import StoredFolder
from tests.remote_clients.orders import Item
from tests.support.soon import SOON_S, until
from tests.support.value_files import LOGO

pytestmark = pytest.mark.slow

NO_WORKER = "no worker is running island 'shop'"
STOPS = pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL], ids=lambda how: how.name)


@STOPS
def test_a_wait_for_quota_survives_a_restart(shop, how):
    shop.start_worker()
    tokens = shop.attach().rate_limiter("llm", 10, period_s=3_600)
    tokens.acquire(10)
    with ThreadPoolExecutor() as pool:
        wait = pool.submit(tokens.acquire, 4, timeout_s=SOON_S)
        until(tokens.waiters)
        shop.stop_worker(how)
        shop.start_worker()
        assert tokens.usage() == [("", 10, 4)]
        tokens.resize(15, 3_600)
        wait.result()
    assert tokens.available() == 1


def test_calls_wait_for_the_first_worker_to_deploy_their_group(shop):
    orders = shop.attach().actors("orders")

    async def main():
        calls = asyncio.gather(
            orders["ann"].place.options(run_id="a").start_async(Item("rope")),
            orders["bob"].reserve.options(idempotency_key="b").submit(Item("rope")),
        )
        await asyncio.sleep(0.1)  # the calls must not block this loop
        await asyncio.to_thread(shop.start_worker, "time.sleep(0.5)")
        run, response = await calls
        return run.id, await response

    added = orders["cid"].add.remote()
    assert asyncio.run(main()) == ("a", Item("ROPE"))
    assert added.result(SOON_S) == 1


@STOPS
def test_a_request_gets_its_reply_from_the_next_worker(shop, how):
    shop.start_worker()
    run = shop.attach().actors("orders")["ann"].quote.start()
    with ThreadPoolExecutor() as pool:
        asked = pool.submit(run.ask, "quote", Item("rope"), timeout_s=SOON_S)
        next(run.follow())
        shop.stop_worker(how)
        shop.start_worker()
        run.signal("priced")
        assert asked.result() == Item("rope")
    assert run.status().outputs == 1


def test_timeouts_say_that_no_worker_is_running(shop, monkeypatch, caplog):
    monkeypatch.setattr(asking, "ANSWER_S", 0.1)
    monkeypatch.setattr(attached_proxy, "WARN_AFTER_S", 0.0)
    island = shop.attach()
    orders = island.actors("orders")
    pending = orders["ann"].add.remote()
    until(lambda: NO_WORKER in caplog.text)
    calls = [
        lambda: pending.result(0.1),
        lambda: orders["ann"].add(timeout_s=0.1),
        lambda: orders.run("ann", "a").result(0.1),
        lambda: orders.run("ann", "a").ask("quote", Item("rope"), timeout_s=0.1),
        lambda: asyncio.run(orders.runs_async(timeout_s=0.1)),
        lambda: island.counter("sold").increment(timeout_s=0.1),
        lambda: island.lock("till").acquire(timeout_s=0.1),
        lambda: island.large_map("files").put("a", LOGO, timeout_s=0.1),
        lambda: island.map("prices").watch(after=paxos_ray.Position(1, 1)).next(0.1),
        lambda: island.status(timeout_s=0.1),
    ]
    with ThreadPoolExecutor(len(calls)) as pool:
        for future in [pool.submit(call) for call in calls]:
            with pytest.raises(paxos_ray.TimedOut, match=NO_WORKER):
                future.result(SOON_S)
    assert not list(shop.folder.iterdir())


def test_the_attach_timeout_applies_to_calls_without_their_own(shop, monkeypatch):
    monkeypatch.setattr(island_proxy, "QUEUE_TIMEOUT_S", 0.1)
    order = shop.attach(timeout_s=0.1).actors("orders")["ann"]
    run = shop.attach().actors("orders").run("ann", "a")
    start = partial(order.place.options(run_id="a").start, 1)
    for call in (start, run.result, partial(next, run.follow()), shop.attach().status):
        with pytest.raises(paxos_ray.NoQuorum, match=NO_WORKER):
            call()
    with pytest.raises(paxos_ray.NoQuorum, match="may still take effect"):
        order.add()
    shop.start_worker()
    assert shop.attach(timeout_s=0.1).actors("orders")["ann"].add() == 2


@pytest.mark.folder_only
def test_a_mistyped_name_or_folder_gets_a_hint(shop, embed):
    embed()
    for name, folder, hint in (("shp", "state", "only 'shop'"), ("shop", "state/shop", "you mean")):
        with pytest.raises(paxos_ray.TimedOut, match=hint):
            paxos_ray.attach(name, storage=shop.folder / folder, timeout_s=0).objects()


@STOPS
def test_calls_locks_and_watches_survive_restarts(shop, how, monkeypatch):
    monkeypatch.setattr(island_proxy, "QUEUE_TIMEOUT_S", 0.1)
    shop.start_worker()
    island = shop.attach()
    orders, prices = island.actors("orders"), island.map("prices")
    token = island.lock("till").acquire()
    run = orders["bob"].place.start(7)
    with prices.watch() as watch, ThreadPoolExecutor() as pool:
        output = pool.submit(lambda: [item.value for item in run.follow(timeout_s=SOON_S)])
        prices.put("before", 1)
        assert watch.next(SOON_S).key == "before"
        responses = [orders["ann"].add.remote() for _ in range(200)]
        shop.stop_worker(how)
        responses += [orders["ann"].add.remote() for _ in range(200)]
        weak_read = pool.submit(prices.get.options(consistency="eventual"), "before")
        time.sleep(2.5)  # such a read gives up on a cluster after two seconds
        shop.start_worker()
        run.signal("paid")
        prices.put("after", 1)
        assert watch.next(SOON_S).key == "after"
    assert paxos_ray.gather(*responses).result(SOON_S) == list(range(1, 401))
    assert (output.result(), weak_read.result()) == (["placed", "paid"], 1)
    island.lock("till").renew(token)


def test_orderly_stops_do_not_count_as_crashes_of_a_call(shop):
    response = shop.attach().actors("orders")["ann"].wait_for.remote("done")
    for _ in range(4):
        shop.start_worker()
        until((shop.folder / f"waiting-{shop.worker.pid}").exists)
        shop.stop_worker()
    (shop.folder / "done").touch()
    shop.start_worker()
    assert response.result(SOON_S) == "done"


@pytest.mark.folder_only
def test_many_sessions_survive_a_command_between_two_workers(shop, monkeypatch):
    monkeypatch.setattr(command_server, "_RETURN_TIMEOUT_S", 0.0)
    shop.start_worker()
    target = shop.attach()._client.target
    spellings = [target._replace(location=target.location + "/" * n) for n in range(60)]
    clients = [paxos_ray.Island("shop", folder_client(*spelling)) for spelling in spellings]
    for client in clients:
        client.counter("sold").increment()
    shop.stop_worker(signal.SIGKILL)
    responses = [client.counter("sold").increment.remote() for client in clients]
    with closing(StoredFolder(str(shop.folder / "state"))) as folder:
        assert folder.attach("shop", None).counter("sold").increment() == 61
        shop.start_worker()
    assert sorted(paxos_ray.gather(*responses).result(SOON_S)) == list(range(62, 122))


@pytest.mark.parametrize("source", ["backup", "copy"])
def test_the_next_attach_after_a_restore_works(shop, source):
    shop.start_worker()
    order = shop.attach().actors("orders")["ann"]
    order.add()
    shop.attach().backup(shop.folder / "backup")
    shop.stop_worker()
    shutil.copytree(shop.folder / "state", shop.folder / "copy")
    shop.start_worker()
    assert order.add() == 2
    shop.stop_worker()
    until(lambda: outages)
    shutil.rmtree(shop.folder / "state")
    if source == "backup":
        shop.start_worker(from_backup="backup", hold=False)
    else:
        (shop.folder / "copy").rename(shop.folder / "state")
        shop.finish('paxos_ray.embed("shop", storage="state")')  # advances its log
        shop.start_worker()
    if shop.gateway:  # its client learns of the restore only when it reconnects
        until(lambda: order._client.closed)
    assert shop.attach().actors("orders")["ann"].add() == 2
    with pytest.raises(paxos_ray.IslandReplaced, match="attach again"):
        order.add()
