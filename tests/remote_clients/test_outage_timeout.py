"""The timeout of `attach` does not depend on the client's retry intervals."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from paxos_ray import NoQuorum
from paxos_ray.durable.calling import run_waiting
from paxos_ray.island import control
from paxos_ray.remote_clients import island_proxy
from tests.remote_clients.orders import Item
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


def test_a_wait_for_a_run_ends_when_the_worker_is_overdue(shop, monkeypatch):
    monkeypatch.setattr(run_waiting, "_CHECK_INTERVAL_S", 10 * SOON_S)
    reads = []

    async def wait(notice, *arguments, wait=run_waiting._PauseNotice.wait, **options):
        reads.append(notice)
        await wait(notice, *arguments, **options)

    monkeypatch.setattr(run_waiting._PauseNotice, "wait", wait)
    shop.start_worker()
    run = shop.attach().actors("orders")["ann"].place.start(Item("rope"))
    with ThreadPoolExecutor() as pool:
        result = pool.submit(run.result, SOON_S)
        until(lambda: len(reads) >= 2)  # the second read follows the start of the watch
        shop.attach(timeout_s=0.1)
        shop.stop_worker(signal.SIGKILL)
    assert isinstance(result.exception(), NoQuorum)


def test_status_does_not_wait_for_its_attempt_to_time_out(shop, monkeypatch):
    def result_of(call, _):
        try:
            return call.wait(SOON_S)
        except control.NoAnswer:
            pytest.fail("the request stayed in the queue")

    monkeypatch.setattr(island_proxy, "QUEUE_TIMEOUT_S", 10 * SOON_S)
    monkeypatch.setattr(control, "_result_of", result_of)
    with pytest.raises(NoQuorum, match="no worker"):
        shop.attach(timeout_s=0.1).status()
