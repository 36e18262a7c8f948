"""Clients that fork, exit, hang, or run in another container."""

import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import httpx
import pytest

from tests.remote_clients.shop import ROOT
from tests.support.logged_errors import python_path
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


def test_a_client_loads_neither_ray_nor_a_citizen_nor_a_host(served):
    served.finish("""
        assert paxos_ray.attach("shop", **PLACE).actors("orders")["ann"].add() == 1
        for module in ("ray", "paxos_ray.citizen.citizen", "paxos_ray.durable.host.host"):
            assert module not in sys.modules, module
    """)


def test_a_client_keeps_its_classes_from_another_version_of_the_workers_script(shop):
    script = """
        import enum
        class Tier(enum.Enum):
            FREE = 1
        class Account:
            def tier(self):
                return Tier.FREE
        if __name__ == "__main__":
            island = paxos_ray.embed("shop", storage="state")
            island.actors("accounts", Account)
            note("ready")
            island.serve_forever()
    """
    shop.write("worker.py", script)
    shop.start("worker.py")
    shop.await_note("ready")
    shop.write("worker.py", script.replace("FREE = 1", "FREE = 1; PRO = 2"))
    shop.finish("""
        from worker import Tier
        assert paxos_ray.attach("shop", **PLACE).actors("accounts")[1].tier() is Tier.FREE
    """)


@pytest.mark.folder_only
def test_attach_without_ray_mentions_the_folder(shop):
    assert shop.run('paxos_ray.attach("shop")').wait(SOON_S) == 1
    assert "paxos_ray.attach('shop', storage=...)" in shop.output


def test_handles_work_on_both_sides_of_a_fork(served):
    served.finish("""
        order = paxos_ray.attach("shop", **PLACE).actors("orders")["bob"]
        for total in (0, 3):  # before and after the parent has connected
            if os.fork() == 0:
                order.add()
                paxos_ray.attach("shop", **PLACE).actors("orders")["bob"].add()
                sys.exit()
            assert os.wait()[1] == 0
            assert order.add() == total + 3
    """)


@pytest.mark.folder_only
def test_a_fork_of_the_worker_becomes_its_client(shop):
    shop.finish("""
        paxos_ray.embed("shop", storage="state").actors("orders", Order)
        order = paxos_ray.attach("shop", **PLACE).actors("orders")["ann"]
        order.add()
        if os.fork() == 0:
            os._exit(order.add() - 2)
        assert os.wait()[1] == 0
        assert order.add() == 3
    """)


@pytest.mark.folder_only
def test_a_dead_client_keeps_no_lock_even_if_its_child_lives(shop):
    shop.start_worker(session_ms=3_600_000)
    shop.finish("""
        paxos_ray.attach("shop", **PLACE).lock("till").acquire()
        if os.fork() == 0:
            time.sleep(600)
        os._exit(0)
    """)
    assert shop.attach().lock("till").acquire(timeout_s=SOON_S)


def test_an_exit_waits_for_pending_calls_or_warns(served, shop):
    source = """
        from paxos_ray.remote_clients import routing_client
        routing_client.EXIT_TIMEOUT_S = {}
        for _ in range(100):
            paxos_ray.attach("shop", **PLACE).actors("orders")["cid"].add.remote()
    """
    served.finish(source.format(SOON_S))
    assert served.attach().actors("orders")["cid"].add() == 101
    shop.finish(source.format(0))
    assert "still pending" in shop.output


def test_a_child_of_multiprocessing_waits_for_pending_calls(served):
    served.finish(f"""
        import multiprocessing
        from paxos_ray.remote_clients import routing_client
        routing_client.EXIT_TIMEOUT_S = {SOON_S}
        order = paxos_ray.attach("shop", **PLACE).actors("orders")["dan"]
        multiprocessing.get_context("fork").Process(target=order.add.remote).start()
    """)
    assert served.attach().actors("orders")["dan"].add() == 2


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_a_client_that_stops_reading_costs_its_server_little(served):
    def peak_mb():
        server = served.gateway.process if served.gateway else served.worker
        status = Path(f"/proc/{server.pid}/status").read_text()
        return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) / 1024

    files = served.attach().large_map("files")
    files.put("a", os.urandom(7 << 20))
    before = peak_mb()
    client = served.run("""
        import signal
        island = paxos_ray.attach("shop", **PLACE)
        island.objects()
        proxy = island._client._proxy

        def flood(request, done, send=proxy.send):
            if request.method == "read_piece":
                for _ in range(100):
                    send(request, lambda *_: None)
                note("flooded")
                signal.raise_signal(signal.SIGSTOP)
            send(request, done)

        proxy.send = flood
        assert len(island.large_map("files").get("a")) == 7 << 20
    """)
    served.await_note("flooded")
    time.sleep(2)
    assert len(files.get("a")) == 7 << 20
    assert peak_mb() - before < 250  # the responses take 700 MB
    until(lambda: client.send_signal(signal.SIGCONT) or client.poll() is not None)
    assert client.returncode == 0, served.output


@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="it needs root on Linux")
@pytest.mark.folder_only
def test_a_container_that_shares_the_volume_can_connect(shop):
    volume = shop.folder / ("long" * 40)
    volume.mkdir()
    call = "import paxos_ray as p, sys; p.attach('shop', storage=sys.argv[1]).counter('n')"
    script = f'mount --bind -o ro state "$1" && exec "$0" -c "{call}.increment()" "$1"'
    container = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc", "sh", "-c", script]
    socket_file = shop.folder / "state/shop/.owner.socket"
    for count, how in ((1, signal.SIGKILL), (3, signal.SIGTERM)):
        shop.start_worker()
        assert shop.attach().counter("n").increment() == count
        assert not socket_file.exists()
        command = [*container, sys.executable, volume]
        subprocess.run(command, cwd=shop.folder, check=True, timeout=SOON_S)
        shop.stop_worker(how)
    assert not socket_file.exists()


def test_the_http_command_can_start_before_its_worker(shop):
    line = "http shop orders tests.remote_clients.orders:Order --method add --port 0"
    variables = {**os.environ, "PYTHONPATH": python_path(ROOT)}
    variables["PAXOS_RAY_SECRET"] = shop.place.get("secret", "")
    address = shop.place.get("address", "state")
    shop.start("-m", "paxos_ray.cli", *line.split(), "--address", address, env=variables)
    url = until(lambda: re.search(r"(http://\S+)/orders", shop.output), lambda: shop.output)[1]
    with httpx.Client(base_url=url, timeout=SOON_S, trust_env=False) as web:
        assert (web.get("/livez").status_code, web.get("/readyz").status_code) == (200, 503)
        shop.start_worker()
        assert web.post("/orders/ann/add", json={"count": 2}).json() == 2
        until(lambda: web.get("/readyz").status_code == 200)
