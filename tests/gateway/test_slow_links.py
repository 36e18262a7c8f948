"""Bulk data on a 16 Mbit/s link delays no renewal or keepalive."""

import asyncio
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

import paxos_ray
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.wire.settings import SESSION_LEAST_MS
from tests.remote_clients.shop import Shop
from tests.support.gateways import disconnect
from tests.support.slow_link import MBIT_16, slow_link
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

VALUE = os.urandom(6 * MBIT_16)
PARTS = [VALUE[start : start + 300_000] for start in range(0, len(VALUE), 300_000)]


@pytest.fixture
def link(served):
    with slow_link(served.gateway.port) as link:
        yield link
        disconnect(f":{link.port}")


def attach_through(link, shop):
    address = shop.gateway.url.replace(f":{shop.gateway.port}", f":{link.port}")
    return shop.attach(address=address)


def put_large_value(far, near):
    far.large_map("files").put("up", VALUE[::-1])
    assert near.large_map("files").get("up") == VALUE[::-1]


def get_large_value(far, near):
    near.large_map("files").put("down", VALUE)
    assert far.large_map("files").get("down") == VALUE


def write(far, near):
    values = far.map("values")
    responses = [values.put.remote("up", value) for value in ("first", VALUE, "last")]
    versions = paxos_ray.gather(*responses).result()
    assert versions == sorted(versions)


def write_many(far, near):
    paxos_ray.gather(*map(far.list("parts").append.remote, PARTS)).result()
    assert near.list("parts").get(len(PARTS) - 1) == PARTS[-1]


def read(far, near):
    near.map("values").put("down", VALUE)
    assert far.map("values").get("down") == VALUE


def take(far, near):
    near.queue("jobs").put(VALUE)
    with far.queue("jobs").taking() as job:
        assert job.value == VALUE


def call_actor(far, near):
    third = VALUE[: len(VALUE) // 3]  # near the limit for arguments
    responses = [far.actors("orders")["ann"].echo.remote(third) for _ in range(2)]
    assert paxos_ray.gather(*responses).result() == [third, third]


@pytest.mark.parametrize(
    "transfer", [put_large_value, get_large_value, write, write_many, read, take, call_actor]
)
def test_a_renewal_waits_for_little_of_a_transfer(served, link, transfer):
    far = attach_through(link, served)
    lock = far.lock(transfer.__name__)
    token = lock.acquire(lease_ms=60_000)
    waited_bytes = []  # unlike a time, this does not grow on a busy machine
    with ThreadPoolExecutor() as pool:
        transferred = pool.submit(transfer, far, served.attach())
        while wait([transferred], 0.2).not_done:
            before = link.carried_bytes
            lock.renew(token, lease_ms=60_000, timeout_s=SOON_S)
            waited_bytes.append(link.carried_bytes - before)
        transferred.result()
    assert link.carried_bytes > len(VALUE)
    assert max(waited_bytes) < 2 * MBIT_16


def test_a_kept_lease_that_is_granted_during_an_upload_does_not_wait_for_it(served, link):
    far, near = attach_through(link, served), served.attach().lock("granted")
    token = near.acquire()
    with ThreadPoolExecutor() as pool:
        acquired = pool.submit(far.lock("granted").acquire, lease_ms=60_000, keep_alive=True)
        until(near.waiters)
        time.sleep(SESSION_LEAST_MS / 1_000)  # a session cannot have ended during a shorter wait
        upload = far.map("values").put.remote("granted", VALUE)
        near.release(token)
        acquired.result(SOON_S)
        assert link.carried_bytes < len(VALUE)
    upload.result(SOON_S)


@pytest.mark.parametrize("transfer", [put_large_value, write, take])
def test_a_session_outlives_a_longer_transfer(tmp_path, gateways, transfer):
    with Shop(tmp_path, gateways) as shop, slow_link(shop.gateway.port) as link:
        shop.start_worker(session_ms=4_000)
        far = attach_through(link, shop)
        with far.lock("till").held():
            transfer(far, shop.attach())
        disconnect(f":{link.port}")


def test_a_renewal_does_not_share_a_large_response(served, link):
    served.attach().list("large").append(VALUE)
    far = attach_through(link, served)
    lock, large = far.lock("shared"), far.list("large")
    token = lock.acquire()
    are_queued = threading.Event()
    shared_loop().call_soon_threadsafe(are_queued.wait, SOON_S)
    renewal, popped = lock.renew.remote(token), large.pop.remote()
    are_queued.set()
    renewal.result(SOON_S)
    assert link.carried_bytes < len(VALUE)
    link.bytes_per_s *= 100
    assert popped.result(SOON_S) == VALUE


@pytest.mark.parametrize("is_async", [False, True])
def test_a_renewal_does_not_wait_for_capacity(served, link, is_async):
    far = attach_through(link, served)
    lock = far.lock(f"full {is_async}")
    token = lock.acquire()
    far.map("values").put.remote("full", bytes(far._client.flow_control.limit))

    async def renew():
        await (await lock.renew.submit(token))

    asyncio.run(renew()) if is_async else lock.renew(token)
    assert link.carried_bytes < len(VALUE)


def test_a_renewal_does_not_overtake_its_release(served, link):
    far = attach_through(link, served)
    lock = far.lock("released")
    token = lock.acquire()
    far.map("values").put.remote("ahead", VALUE[: 2 * MBIT_16])
    lock.release.remote(token)
    with pytest.raises(paxos_ray.NotHeld):
        lock.renew(token, timeout_s=SOON_S)


def test_a_large_write_survives_a_lost_connection(served, link):
    parts = attach_through(link, served).list("cut")
    responses = [parts.append.remote(value) for value in (VALUE, b"small", VALUE[::-1])]
    until(lambda: link.carried_bytes > MBIT_16)
    link.bytes_per_s *= 100
    link.cut()
    paxos_ray.gather(*responses).result(SOON_S)
    assert [parts.get(index) for index in range(3)] == [VALUE, b"small", VALUE[::-1]]


def test_a_kept_lease_lasts_until_its_release_has_waited_for_a_transfer(served, link):
    far = attach_through(link, served)
    with far.lock("leaving").held(lease_ms=4_000, keep_alive=True):  # it raises if the lock is lost
        stored = far.map("values").put.remote("protected", VALUE)
    assert stored.done()
