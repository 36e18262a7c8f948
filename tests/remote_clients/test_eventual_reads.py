"""An eventual read waits for a restarting worker, although it gives up on a silent cluster."""

import signal
import time

import pytest

import paxos_ray
from paxos_ray.client import read_batches, replica_reads
from paxos_ray.client.outages import outages
from paxos_ray.embedding.ownership import current_owner
from paxos_ray.remote_clients import island_proxy
from paxos_ray.retry import Backoff
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


def eventual_read(island):
    return island.counter("sold").value.options(consistency="eventual").remote()


def test_the_backoff_of_an_outage_ends_with_it(shop, monkeypatch):
    monkeypatch.setattr(island_proxy, "QUEUE_TIMEOUT_S", 0.0)
    monkeypatch.setattr(read_batches, "AVOIDANCE", Backoff(first_s=3600.0, max_s=3600.0))
    shop.start_worker()
    island = shop.attach()
    island.counter("sold").increment()
    assert eventual_read(island).result(SOON_S) == 1  # a gateway's client learns of the citizen
    shop.stop_worker()
    until(lambda: outages)
    read = eventual_read(island)
    until(island._client.replica_reads._access.citizens.avoided)
    shop.start_worker()
    assert read.result(SOON_S) == 1


@pytest.mark.folder_only
def test_a_silent_worker_is_awaited_only_if_it_is_stopping(shop, monkeypatch):
    monkeypatch.setattr(replica_reads, "NO_QUORUM_AFTER_S", 0.1)
    monkeypatch.setattr(replica_reads, "CALL_TIMEOUT_S", 0.1)
    shop.start_worker(grace_s=3600)
    island = shop.attach()
    island.counter("sold").increment()
    island.actors("orders")["ann"].wait_for.remote("never")
    until((shop.folder / f"waiting-{shop.worker.pid}").exists)
    shop.worker.send_signal(signal.SIGSTOP)
    with pytest.raises(paxos_ray.NoQuorum):
        eventual_read(island).result(SOON_S)
    shop.worker.send_signal(signal.SIGCONT)
    shop.worker.send_signal(signal.SIGTERM)
    until(lambda: current_owner(shop.folder / "state/shop")[0].is_ending)
    shop.worker.send_signal(signal.SIGSTOP)
    read = eventual_read(island)
    time.sleep(1)
    assert read.interruption is None
    shop.stop_worker(signal.SIGKILL)
    shop.start_worker()
    assert read.result(SOON_S) == 1


def test_an_overdue_worker_in_another_folder_does_not_end_the_wait(shop):
    other = paxos_ray.attach("shop", storage=shop.folder / "other", timeout_s=0)
    with pytest.raises(paxos_ray.NoQuorum):
        eventual_read(other).result(SOON_S)
    with pytest.raises(paxos_ray.TimedOut) as raised:
        shop.attach().status(timeout_s=0.2)
    assert not isinstance(raised.value, paxos_ray.NoQuorum)
