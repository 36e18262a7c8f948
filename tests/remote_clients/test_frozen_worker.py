"""A frozen worker counts as unreachable, but keeps its clients' connections and sessions."""

import http.client
import signal
import time

import pytest

import paxos_ray
from paxos_ray.client.outages import outages
from tests.support.soon import SOON_S, until
from tests.support.suspend import suspend

pytestmark = pytest.mark.slow

FROZEN = "is not responding"


def is_ready(gateway):
    web = http.client.HTTPConnection("127.0.0.1", gateway.port, timeout=SOON_S)
    web.request("GET", "/readyz")
    with web.getresponse() as response:
        return {200: True, 503: False}[response.status]


def test_calls_wait_until_the_timeout_and_resume_in_the_same_session(shop):
    shop.start_worker(session_ms=4_000)
    island = shop.attach()
    lock, sold, order = island.lock("till"), island.counter("sold"), island.actors("orders")["ann"]
    token = lock.acquire()
    run = order.place.start("book")
    other = island.actors("orders")["bob"]
    assert other.add() == 1
    suspend(shop.worker.pid)
    responses = sold.increment.remote(), other.add.remote(), island.counter("n").value.remote()
    until(lambda: FROZEN in str(outages))
    if shop.gateway:
        assert not is_ready(shop.gateway)
    time.sleep(3)  # the session's lifetime has passed
    assert not any(response.done() or response.interruption for response in responses)

    shop.attach(timeout_s=2)
    for response in (*responses, run):
        with pytest.raises(paxos_ray.NoQuorum, match=FROZEN):
            response.result(SOON_S)

    shop.worker.send_signal(signal.SIGCONT)
    until(lambda: not outages)
    assert paxos_ray.gather(*responses).result(SOON_S) == [1, 2, 0]
    lock.release(token)
    if shop.gateway:
        assert is_ready(shop.gateway)


def test_a_slow_call_is_no_outage(shop):
    shop.start_worker()
    order = shop.attach().actors("orders")["ann"]
    order.add()
    island = shop.attach(timeout_s=0)
    with island.map("prices").watch() as watch:
        response = order.wait_for.remote("finished")
        with pytest.raises(paxos_ray.TimedOut) as raised:
            watch.next(4)
    assert not isinstance(raised.value, paxos_ray.NoQuorum)
    assert response.interruption is None
