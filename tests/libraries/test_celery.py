"""Celery's prefork children, which exit without running any exit handlers."""

import pytest

from tests.remote_clients.conftest import shop_in
from tests.support.soon import SOON_S

pytest.importorskip("celery")

pytestmark = pytest.mark.slow

WORKER = f"""
    import threading
    from celery import Celery
    from paxos_ray.remote_clients import routing_client

    routing_client.EXIT_TIMEOUT_S = {SOON_S}
    island = paxos_ray.attach("shop", **PLACE)
    os.mkdir("broker")
    app = Celery(broker="filesystem://")
    folders = ("data_folder_in", "data_folder_out", "control_folder")
    app.conf.broker_transport_options = dict.fromkeys(folders, "broker")

    @app.task
    def leave_thread():
        island.lock("thread").acquire()
        threading.Thread(target=time.sleep, args=[600]).start()
        for _ in range(2_000):
            island.counter("writes").increment.remote()

    @app.task
    def leave_lock():
        island.lock("task").acquire()
        note("locked")

    leave_thread.delay()
    leave_lock.apply_async(countdown=1)
    options = "--concurrency=1 --max-tasks-per-child=1 --without-mingle --without-gossip"
    app.worker_main(["worker", *options.split()])
"""


def test_a_retiring_child_flushes_and_ends_its_session_unless_a_thread_runs(
    tmp_path, tmp_path_factory
):
    with shop_in(tmp_path, "gateway", tmp_path_factory) as shop:
        shop.start_worker(session_ms=3_600_000)
        shop.run(WORKER)
        shop.await_note("locked")
        island = shop.attach()
        island.lock("task").acquire(timeout_s=SOON_S / 3)
        assert island.counter("writes").value() == 2_000
        assert island.lock("thread").holders()
