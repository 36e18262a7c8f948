import threading

import pytest

from paxos_ray.client.daemon_threads import DaemonThreads
from tests.support.soon import SOON_S


def test_jobs_in_a_row_share_a_thread_and_keep_their_errors():
    with DaemonThreads() as threads:
        used = {threads.submit(threading.current_thread).result(SOON_S) for _ in range(5)}
        assert isinstance(threads.submit(int, "x").exception(SOON_S), ValueError)
    (thread,) = used
    assert thread.daemon
    assert not thread.is_alive()
    with pytest.raises(RuntimeError, match="after shutdown"):
        threads.submit(int)


def test_jobs_beyond_the_limit_wait_and_can_be_cancelled():
    threads = DaemonThreads(2)
    have_begun, may_end = threading.Barrier(3), threading.Event()
    futures = [threads.submit(lambda: (have_begun.wait(), may_end.wait())) for _ in range(3)]
    have_begun.wait(SOON_S)
    threads.shutdown(wait=False, cancel_futures=True)
    may_end.set()
    threads.shutdown()
    assert [each.cancelled() for each in futures] == [False, False, True]
