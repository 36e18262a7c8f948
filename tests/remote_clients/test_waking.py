"""A process that wakes up after its session has expired checks the session before it writes."""

import threading
import time
from contextlib import contextmanager

import pytest

import paxos_ray
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.machines.operations import encode_close
from paxos_ray.system import real_time
from tests.remote_clients.orders import Order
from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow

SESSION_MS = 2_000


@contextmanager
def waking_up():
    """Suspend the clients past a session's end. The block runs before their overdue keepalives."""
    is_awake = threading.Event()
    shared_loop().call_soon_threadsafe(is_awake.wait)
    try:
        time.sleep(2 * SESSION_MS / 1000)
        yield
    finally:
        is_awake.set()


def check_waking(island):
    sold = island.counter("sold")
    order = island.actors("orders")["ann"]
    assert (sold.increment(), order.add()) == (1, 1)
    session = island._client.session
    with waking_up():
        responses = sold.increment.remote(), order.add.remote()
    assert paxos_ray.gather(*responses).result(SOON_S) == [2, 2]
    assert island._client.session is not session


def test_after_a_suspension(shop):
    shop.start_worker(session_ms=SESSION_MS)
    check_waking(shop.attach())


def test_after_a_suspension_on_ray(name):
    island = paxos_ray.launch(name, session_ms=SESSION_MS)
    island.actors("orders", Order, hosts=1)
    check_waking(island)


@pytest.mark.parametrize("target", ["object", "actor"])
def test_after_a_sleep_that_only_the_wall_clock_shows(shop, monkeypatch, target):
    slept_s = 0
    monkeypatch.setattr(real_time, "wall_time", lambda: time.time() + slept_s)
    shop.start_worker(session_ms=3_600_000)
    island = shop.attach()
    add = island.actors("orders")["ann"].add if target == "actor" else island.counter("n").increment
    assert add() == 1
    client = island._client
    client.link.relay.write.remote(encode_close(client.session.name)).wait(SOON_S)
    slept_s = 3_600
    assert add(timeout_s=SOON_S) == 2


@pytest.mark.folder_only
def test_a_holder_does_not_write_without_its_lock(shop):
    shop.start_worker(session_ms=SESSION_MS)
    island = shop.attach()
    island.lock("till").acquire()
    with waking_up():
        response = island.counter("sold").increment.remote()
    with pytest.raises(paxos_ray.OutcomeUnknown):
        response.result(SOON_S)


@pytest.mark.folder_only
@pytest.mark.parametrize("holding", ["key", "transaction", "barrier"])
def test_the_owner_of_a_key_or_a_place_does_not_write_without_it(shop, holding):
    shop.start_worker(session_ms=SESSION_MS)
    island = shop.attach()
    {
        "key": lambda: island.map("owners").put("a", 1, ephemeral=True),
        "transaction": lambda: island.map("owners").transaction([], [("put", "a", 1, None, True)]),
        "barrier": lambda: island.barrier("gate").arrive(1, True),
    }[holding]()
    with waking_up():
        response = island.counter("sold").increment.remote()
    with pytest.raises(paxos_ray.OutcomeUnknown):
        response.result(SOON_S)
