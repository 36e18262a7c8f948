"""A worker that has called `embed`, but has not deployed a group yet."""

import asyncio
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import paxos_ray
from paxos_ray import NoQuorum, TimedOut
from paxos_ray.client.flow_control import FlowControl
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

STARTING = "the worker of island 'shop' is still starting"


def start_stuck_worker(shop, quiet_s=3600, setup_s=None, first="pass", **options):
    """Start a worker that deploys "orders" once the file "continue" exists.

    After `quiet_s`, its island assumes that it has passed all its classes. The first class may take
    `setup_s` instead.
    """
    source = f"""
        from paxos_ray.embedding import group_starts
        group_starts.QUIET_S = {quiet_s}
        group_starts.MAX_IMPORT_S = {setup_s or quiet_s}
        island = paxos_ray.embed("shop", storage="state", storage_sync=False, session_ms=3_600_000)
        {first}
        note(os.getpid())
        while not os.path.exists("continue"):
            time.sleep(0.02)
        island.actors("orders", Order)
        island.serve_forever()
    """
    shop.worker = shop.run(source, **options)
    shop.await_note(str(shop.worker.pid))


def test_only_calls_to_the_awaited_group_wait(shop):
    shop.start_worker('island.actors("returns", Order)', session_ms=3_600_000)
    island = shop.attach()
    orders = island.actors("orders")
    token = island.lock("till").acquire()
    run = orders["bob"].place.start(7)
    assert orders["ann"].add() == 1
    shop.stop_worker()
    responses = [orders["ann"].add.remote(), orders["ann"].add.send.remote(10)]
    start_stuck_worker(shop, first='island.actors("returns", Order)')
    responses += [orders["ann"].add.remote(), orders["cid"].add.send.remote()]
    with ThreadPoolExecutor() as pool:
        waits = [pool.submit(run.signal, "paid"), pool.submit(run.status)]
        try:
            island.lock("till").renew(token, timeout_s=SOON_S)
            assert island.counter("sold").increment(timeout_s=SOON_S) == 1
            assert island.counter("sold").value(timeout_s=SOON_S) == 1
            assert island.actors("returns")["ann"].add(timeout_s=SOON_S) == 1
            assert not any(call.done() for call in responses + waits)
        finally:
            (shop.folder / "continue").touch()
    assert paxos_ray.gather(*responses).result(SOON_S) == [2, None, 13, None]
    assert run.result(SOON_S) == 7


def test_timeouts_say_that_the_worker_is_starting(shop):
    start_stuck_worker(shop)
    orders = shop.attach().actors("orders")
    pending = orders["ann"].add.remote()
    with pytest.raises(TimedOut, match=STARTING):
        orders["ann"].add(timeout_s=0.1)
    calls = [
        lambda: pending.result(0.1),
        lambda: orders.run("ann", "a").result(0.1),
        lambda: asyncio.run(orders.runs_async(timeout_s=0.1)),
    ]
    for call in calls:
        with pytest.raises(TimedOut, match=STARTING):
            call()
    (shop.folder / "continue").touch()
    assert pending.result(SOON_S) == 1
    with pytest.raises(TimedOut) as raised:
        orders["ann"].place.start(1).result(0.1)
    assert STARTING not in str(raised.value)


@pytest.mark.parametrize("quiet_s", [3600, 0], ids=["expected", "dormant"])
def test_the_attach_timeout_applies_to_calls_that_need_the_group(shop, quiet_s):
    shop.start_worker()
    orders = shop.attach().actors("orders")
    run = orders["bob"].place.start(7)
    next(run.follow())
    shop.stop_worker()
    start_stuck_worker(shop, quiet_s)
    shop.attach().objects()  # reconnects
    island = shop.attach(timeout_s=0.1)
    calls = [
        partial(orders["ann"].add, timeout_s=SOON_S),
        partial(orders["cid"].place, 1, timeout_s=SOON_S),
        partial(run.result, SOON_S),
        lambda: list(run.follow(timeout_s=SOON_S)),
    ]
    for call in calls:
        with pytest.raises(NoQuorum, match=STARTING):
            call()
    assert island.counter("sold").increment() == 1
    assert island.status().name == "shop"
    if quiet_s == 0:  # these need no host
        orders["eve"].add.send()
        assert orders["dan"].place.start(1).status().state == "queued"
        until(lambda: "a client is waiting" in shop.output)
    shop.attach(timeout_s=SOON_S)
    (shop.folder / "continue").touch()
    assert orders["ann"].add() == 2


def test_a_slow_setup_raises_no_alarm(shop):
    shop.start_worker()
    shop.stop_worker()
    start_stuck_worker(shop, quiet_s=0, setup_s=3600)
    pending = shop.attach().actors("orders")["ann"].add.remote()
    with pytest.raises(TimedOut, match=STARTING):
        pending.result(2)
    (shop.folder / "continue").touch()
    assert pending.result(SOON_S) == 1
    assert "a client is waiting" not in shop.output


def test_a_worker_that_freezes_while_starting_is_also_overdue(shop):
    start_stuck_worker(shop)
    order = shop.attach().actors("orders")["ann"]
    with pytest.raises(TimedOut, match=STARTING):
        order.add(timeout_s=0.1)
    shop.worker.send_signal(signal.SIGSTOP)
    shop.attach(timeout_s=1)
    with pytest.raises(NoQuorum, match=f"{STARTING}|is not responding"):
        order.add.remote().result(SOON_S)


def test_calls_that_fill_the_client_do_not_defeat_the_timeout(shop, monkeypatch):
    start_stuck_worker(shop)
    island = shop.attach(timeout_s=0.1)
    island.objects()
    order = island.actors("orders")["ann"]
    set_limit = FlowControl.set_limit  # the worker's own limit may arrive at any time
    monkeypatch.setattr(FlowControl, "set_limit", lambda control, _: set_limit(control, 1))
    island._client.flow_control.set_limit(1)
    order.add.remote()
    with pytest.raises(paxos_ray.Overloaded, match=STARTING):
        order.add.options(timeout_s=SOON_S).remote()


@pytest.mark.folder_only
def test_a_command_says_that_the_worker_is_starting(shop):
    shop.start_worker()
    shop.attach().actors("orders")["ann"].add()
    shop.stop_worker()
    start_stuck_worker(shop)
    line = "actors delete shop orders ann --timeout 2 --address state"
    assert shop.start("-m", "paxos_ray.cli", *line.split()).wait(SOON_S)
    assert STARTING in re.sub(r"\s+", " ", shop.output)
