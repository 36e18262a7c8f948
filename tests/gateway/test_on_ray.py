"""A gateway for an island on Ray. `tests/cluster` also kills the head."""

import asyncio
import os
import signal
from textwrap import dedent

import httpx
import pytest

import paxos_ray
from paxos_ray.durable.deploy.settings import default_hosts
from tests.gateway import own_island
from tests.remote_clients.orders import Item, Order, OutOfStock
from tests.remote_clients.shop import Shop
from tests.support.gateways import SECRET, Gateways
from tests.support.soon import SOON_S, is_whole, until

pytestmark = pytest.mark.slow


def is_ready(gateway):
    url = f"http://127.0.0.1:{gateway.port}/readyz"
    return httpx.get(url, timeout=SOON_S, trust_env=False).is_success


@pytest.fixture(scope="module")
def gateway(cluster, tmp_path_factory):
    with Gateways(tmp_path_factory.mktemp("gateways")) as gateways:
        yield gateways.start("--address", cluster)


def attach(gateway, name="shop"):
    return paxos_ray.attach(name, address=gateway.url, secret=SECRET)


@pytest.fixture(scope="module")
def direct(gateway):
    """The island, which is launched after its gateway."""
    assert not is_ready(gateway)
    island = paxos_ray.launch("shop", 3, secret=SECRET)
    island.actors("orders", Order)
    yield island
    island.shutdown()


@pytest.fixture
def island(direct, gateway):
    return attach(gateway)


def test_a_process_on_ray_learns_that_an_address_without_the_scheme_was_ignored(gateway):
    with pytest.raises(paxos_ray.UnknownIsland, match=r"ignored `address`.*paxos-ray://"):
        paxos_ray.attach("bank", address=f"127.0.0.1:{gateway.port}")


def test_a_client_learns_that_the_cluster_has_no_space_for_two_gpu_hosts(island):
    client = island.map("any").client
    assert default_hosts(client, {"num_gpus": 1}, is_new=True) == 1


def test_actors_and_runs(island):
    orders = island.actors("orders")
    assert orders["ann"].reserve(Item("rope")) == Item("ROPE")
    with pytest.raises(OutOfStock):
        orders["ann"].reserve(Item("anchor"))
    assert orders["ann"].add_to(orders["eve"]).add() == 2
    value = bytes(range(256)) * 40_000
    run = asyncio.run(orders["bob"].place.start_async(value))
    run.signal("paid")
    assert [item.value for item in run.follow()] == ["placed", "paid"]
    assert run.result(SOON_S) == value
    orders.activity()
    orders.erase("bob")


def test_a_host_treats_its_own_gateway_as_its_island(direct, gateway):
    desks = direct.actors("desks", own_island.Desk)
    place = own_island.place_of(gateway)
    own_island.check_send(desks, place, "ann")
    own_island.check_cycle(desks, place)
    own_island.check_undo(desks, place, "sync", "call")
    own_island.check_undo(desks, place, "detached", "wait", detached=True)


def test_objects_weak_reads_and_streams(island):
    prices = island.map("prices")
    with prices.watch() as watch, island.log(timeout_s=SOON_S) as log:
        prices.put("a", 1)
        assert watch.next(SOON_S).key == "a"
        assert next(log) is not None
    assert prices.get.options(consistency="session")("a") == 1
    until(lambda: prices.get.options(consistency="eventual")("a") == 1)
    value = os.urandom(20 << 20)
    island.large_map("files").put("a", value)
    assert island.large_map("files").get("a") == value


def test_status_but_no_backup(island, tmp_path):
    assert len(island.status().citizens) == 3
    assert island.events()
    with pytest.raises(paxos_ray.InvalidArgument, match="backup on a node"):
        island.backup(tmp_path / "backup")


def test_one_setting_selects_the_gateway_or_ray(direct, gateway, cluster, tmp_path):
    source = """
        island = paxos_ray.attach("shop", address={!r}, secret={!r})
        assert island.counter("visits").increment() == {}
        assert island.actors("orders")["cid"].reserve(Item("rope")) == Item("ROPE")
        assert island.status().name == "shop"
        assert ("ray" in sys.modules) == {}
    """
    with Shop(tmp_path) as shop:
        for count, address in enumerate((gateway.url, cluster), 1):
            program = source.format(address, SECRET, count, address == cluster)
            shop.finish("from tests.remote_clients.orders import Item\n" + dedent(program))


@pytest.mark.parametrize("victim", ["leader", "coordinator"])
def test_calls_and_locks_survive_a_kill(island, direct, victim):
    status = until(lambda: is_whole(found := direct.status()) and found)
    token = island.lock(victim).acquire()
    counter = island.counter(f"calls {victim}")
    responses = [counter.increment.remote() for _ in range(500)]
    leader = next(each for each in status.citizens if each.id == status.government.majority[0])
    os.kill(leader.pid if victim == "leader" else status.coordinator.pid, signal.SIGKILL)
    responses += [counter.increment.remote() for _ in range(500)]
    assert paxos_ray.gather(*responses).result(SOON_S) == list(range(1, 1_001))
    island.lock(victim).renew(token)


def test_a_killed_gateway_ends_no_session(direct, cluster, gateways):
    first = gateways.start("--address", cluster)
    lock = attach(first).lock("till")
    token = lock.acquire()
    first.process.kill()
    gateways.start("--address", cluster, port=first.port)
    with pytest.raises(paxos_ray.TimedOut):
        direct.lock("till").acquire(timeout_s=3)
    lock.renew(token, timeout_s=SOON_S)


def test_a_gateway_needs_the_islands_secret(direct, cluster, gateways):
    process = gateways.command("--port=0", "--address", cluster, secret="x" * 16)
    assert process.wait(SOON_S) == 4
    assert "wrong secret" in gateways.output


@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens", "ignore::paxos_ray.SharedDisk")
def test_a_gateway_follows_restarts_of_an_island_without_a_secret(cluster, gateways, tmp_path):
    gateway = gateways.start("--address", cluster, island="depot")
    direct = paxos_ray.launch("depot", 1, storage=tmp_path)
    counter = attach(gateway, "depot").counter("sold")
    assert counter.increment(timeout_s=SOON_S) == 1
    direct.shutdown()
    until(lambda: not is_ready(gateway))
    response = counter.increment.remote()
    direct = paxos_ray.launch("depot", 1, storage=tmp_path)
    assert response.result(SOON_S) == 2
    direct.shutdown()
    direct = paxos_ray.launch("depot", 1)
    with pytest.raises(paxos_ray.IslandReplaced):
        counter.increment(timeout_s=SOON_S)
    assert attach(gateway, "depot").counter("sold").increment(timeout_s=SOON_S) == 1
    direct.shutdown()
