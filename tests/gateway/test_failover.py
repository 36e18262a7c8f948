"""A session outlives its connection and its gateway, and ends only on request or by timeout."""

import os
import signal
import socket
import subprocess
import sys
from contextlib import nullcontext

import pytest

import paxos_ray
from paxos_ray.cli.exit_codes import Exit
from paxos_ray.client.outages import outages
from paxos_ray.embedding.remote_sessions import CLIENTS, read_clients
from tests.released.installed import unpacked
from tests.remote_clients.shop import Shop
from tests.support.gateways import SECRET
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


def in_use(island, *gateways):
    """Return the gateway that the client is connected to."""
    port = island._client._proxy._line.address[1]
    return next(gateway for gateway in gateways if gateway.port == port)


@pytest.mark.parametrize(
    "how", [signal.SIGKILL, signal.SIGTERM, signal.SIGSTOP], ids=lambda how: how.name
)
def test_a_client_moves_to_another_gateway_with_its_lock(served, gateways, how):
    both = [gateways.start("--address", served.folder / "state") for _ in range(2)]
    island = paxos_ray.attach("shop", address=gateways.url_of(*both), secret=SECRET)
    lock = island.lock(how.name)
    prices = island.map(f"prices {how.name}")
    order = island.actors("orders")[how.name]
    token = lock.acquire()
    with prices.watch() as watch:
        prices.put("before", 1)
        assert watch.next(SOON_S).key == "before"
        responses = [order.add.remote() for _ in range(200)]
        lost = in_use(island, *both)
        lost.process.send_signal(how)
        responses += [order.add.remote() for _ in range(200)]
        if how == signal.SIGTERM:
            assert lost.process.wait(SOON_S) == 128 + how
        prices.put("after", 1)
        assert watch.next(SOON_S).key == "after"
    assert paxos_ray.gather(*responses).result(SOON_S) == list(range(1, 401))
    assert in_use(island, *both) is not lost
    with pytest.raises(paxos_ray.TimedOut):
        served.attach().lock(how.name).acquire(timeout_s=0.2)
    lock.renew(token)


@pytest.mark.skipif(sys.platform != "linux", reason="it needs more loopback addresses")
def test_a_name_is_resolved_again_and_a_later_rejection_is_an_outage(served, gateways, monkeypatch):
    options = "--address", served.folder / "state", "--listen"
    first = gateways.start(*options, "127.0.0.1")
    gateways.start(*options, "127.0.0.2", port=first.port, secret="another secret, by mistake")
    gateways.start(*options, "127.0.0.3", port=first.port)
    ips = ["127.0.0.1"]
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest: resolve(ips[-1], *rest))
    island = paxos_ray.attach("shop", address=gateways.url_of(first), secret=SECRET)
    token = island.lock("moved").acquire()
    ips.append("127.0.0.2")
    first.process.kill()
    until(lambda: "rejected the secret" in str(outages))
    ips.append("127.0.0.3")
    island.lock("moved").renew(token, timeout_s=SOON_S)


def test_an_exit_ends_the_session_but_a_kill_lets_it_expire(tmp_path, gateways):
    source = """
        paxos_ray.attach("shop", **PLACE).lock({name!r}).acquire()
        if os.fork() == 0:
            sys.exit()  # must not end its parent's session
        os.wait()
        note({name!r})
        sys.stdin.read()
    """
    with Shop(tmp_path, gateways) as shop:
        shop.start_worker(session_ms=3_600_000)
        for name, is_freed in (("exits", True), ("killed", False)):
            client = shop.run(source.format(name=name), stdin=subprocess.PIPE)
            shop.await_note(name)
            lock = shop.attach().lock(name)
            with pytest.raises(paxos_ray.TimedOut):
                lock.acquire(timeout_s=0.2)
            if not is_freed:
                client.kill()
            client.communicate(timeout=SOON_S)
            with nullcontext() if is_freed else pytest.raises(paxos_ray.TimedOut):
                lock.acquire(timeout_s=SOON_S if is_freed else 1)
        # Opening a session drops those that have ended from the worker's record.
        shop.finish('paxos_ray.attach("shop", **PLACE).counter("n").increment()')
        assert len(read_clients(tmp_path / "state/shop").sessions) == 3
        shop.stop_worker()
        shop.start_worker(session_ms=2_000)
        client = shop.run(source.format(name="expires"), stdin=subprocess.PIPE)
        shop.await_note("expires")
        client.kill()
        assert shop.attach().lock("expires").acquire(timeout_s=SOON_S)


def test_the_islands_own_secret(tmp_path, gateways):
    with Shop(tmp_path, gateways) as shop:
        shop.start_worker(secret=SECRET)
        assert shop.attach().actors("orders")["ann"].add() == 1
        assert shop.attach().backup(tmp_path / "backup").size
        wrong = gateways.command("--port=0", "--address", tmp_path / "state", secret="x" * 16)
        assert wrong.wait(SOON_S) == Exit.REFUSED
        assert "wrong secret" in gateways.output


def test_a_worker_that_is_too_old_is_not_served(tmp_path, gateways):
    """It would end a session along with the gateway's connection."""
    with Shop(tmp_path, gateways) as shop:
        source = 'island = paxos_ray.embed("shop", storage="state"); note("up"); time.sleep(600)'
        shop.run(source, env={**os.environ, "PYTHONPATH": str(unpacked("0.16.0"))})
        shop.await_note("up")
        with pytest.raises(paxos_ray.NoQuorum, match=r"0\.16\.0, which cannot serve a gateway"):
            shop.attach(timeout_s=0).objects()


def test_a_client_outlives_a_power_cut_of_its_worker(tmp_path, gateways):
    """Only the synced version of the worker's record of its clients survives."""
    source = """
        import shutil

        def fsync(file, real=os.fsync):
            real(file)
            if {clients!r} in (path := os.path.realpath(f"/dev/fd/{{file}}")):
                shutil.copy(path, "synced")

        os.fsync = fsync
        paxos_ray.embed("shop", storage="state").serve_forever()
    """
    with Shop(tmp_path, gateways) as shop:
        (tmp_path / "synced").touch()
        shop.worker = shop.run(source.format(clients=CLIENTS))
        lock = shop.attach().lock("till")
        token = lock.acquire(timeout_s=SOON_S)
        shop.stop_worker(signal.SIGKILL)
        (tmp_path / "synced").replace(tmp_path / "state/shop" / CLIENTS)
        shop.start_worker()
        lock.renew(token, timeout_s=SOON_S)
