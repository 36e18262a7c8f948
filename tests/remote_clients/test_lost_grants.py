"""A client of a folder learns that it has lost a lock."""

import signal
import threading

import pytest

from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow


def test_a_client_is_told_of_a_revocation(served):
    lost = threading.Event()
    token = served.attach().lock("till").acquire(on_lost=lost.set)
    served.finish(f'paxos_ray.attach("shop", storage="state").lock("till").revoke({token})')
    assert lost.wait(SOON_S / 2)  # sooner than its own clock would


def test_a_client_is_told_while_its_worker_is_down_and_releases_afterward(shop):
    shop.start_worker(session_ms=4_000)
    lost = threading.Event()
    lock = shop.attach().lock("till")
    with lock.held(on_lost=lost.set) as token:
        shop.stop_worker(signal.SIGKILL)
        assert lost.wait(SOON_S)
        shop.start_worker(session_ms=4_000)
        assert lock.holder()[0] == token  # log time stopped with the worker
    assert lock.holder() is None
