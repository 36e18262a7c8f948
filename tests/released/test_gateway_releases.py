"""A client, a gateway and an island work together, whichever of them runs an earlier release."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

import paxos_ray
from tests.released.installed import SERVED, unpacked
from tests.remote_clients.orders import Order
from tests.remote_clients.shop import Shop
from tests.support.gateways import SECRET, Gateway, Gateways
from tests.support.logged_errors import python_path
from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow

NEW = paxos_ray.__version__

WORKER = """
    island = paxos_ray.embed("shop", storage="state", storage_sync=False)
    island.actors("orders", Order)
    note(f"worker {paxos_ray.__version__}")
    island.serve_forever()
"""

CLIENT = """
    from tests.remote_clients.orders import Item, OutOfStock

    def raised(call, *args, **kwargs):
        try:
            call(*args, **kwargs)
        except Exception as error:
            return error

    island = paxos_ray.attach("shop", **PLACE)
    prices, lock = island.map("prices"), island.lock("till")
    token = lock.acquire()
    with prices.watch() as watch:
        prices.put("rope", 5)
        assert watch.next().key == "rope"
    assert prices.get.options(consistency="session")("rope") == 5

    tokens = island.rate_limiter("tokens", 3, period_s=3_600)
    tokens.acquire(3, key="ann")
    assert raised(tokens.acquire, key="ann", timeout_s=0).retry_after_s > 0

    large = os.urandom(6 << 20)
    island.large_map("files").put("scan", large)
    assert island.large_map("files").get("scan") == large

    orders = island.actors("orders")
    assert orders["ann"].reserve(Item("rope")) == Item("ROPE")
    assert isinstance(raised(orders["ann"].reserve, Item("anchor")), OutOfStock)
    run = orders["bob"].place.start("sail")
    run.signal("paid")
    assert [item.value for item in run.follow()] == ["placed", "paid"]
    assert run.result() == "sail"
    assert island.status().citizens

    # The test replaces the gateway during these calls. The session and its lock must survive.
    responses = [orders["eve"].add.remote() for _ in range(50)]
    note(f"client {paxos_ray.__version__}")
    while not os.path.exists("replaced"):
        responses.append(orders["eve"].add.remote())
        time.sleep(0.05)
    responses.append(orders["eve"].add.remote())
    assert paxos_ray.gather(*responses).result() == list(range(1, len(responses) + 1))
    lock.renew(token)
"""


def environment(release: str) -> dict[str, str]:
    """Return the variables with which a program runs this release."""
    if release == NEW:
        return dict(os.environ)
    return {**os.environ, "PYTHONPATH": python_path(unpacked(release))}


@pytest.fixture
def gateways(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    with Gateways(tmp_path_factory.mktemp("gateways")) as gateways:
        yield gateways


def use_island(shop: Shop, gateways: Gateways, address: object, client: str, gateway: str) -> None:
    """Run `CLIENT` through a gateway, which is killed and restarted on the same release."""

    def start_gateway(port: int = 0) -> Gateway:
        return gateways.start("--address", address, port=port, env=environment(gateway))

    first = start_gateway()
    shop.place = {"address": first.url, "secret": SECRET}
    program = shop.run(CLIENT, env=environment(client))
    shop.await_note(f"client {client}")
    first.process.kill()
    first.process.wait()
    start_gateway(first.port)
    (shop.folder / "replaced").touch()
    assert program.wait(SOON_S) == 0, shop.output


def use_worker(folder: Path, gateways: Gateways, client: str, gateway: str, worker: str) -> None:
    with Shop(folder) as shop:
        shop.run(WORKER, env=environment(worker))
        shop.await_note(f"worker {worker}")
        use_island(shop, gateways, folder / "state", client, gateway)


def test_a_released_client_uses_this_gateway(tmp_path: Path, gateways: Gateways) -> None:
    use_worker(tmp_path, gateways, client=SERVED, gateway=NEW, worker=NEW)


def test_this_client_uses_a_released_gateway(tmp_path: Path, gateways: Gateways) -> None:
    use_worker(tmp_path, gateways, client=NEW, gateway=SERVED, worker=SERVED)


@pytest.mark.parametrize("older", ["gateway", "worker"])
def test_other_mixes_of_releases(tmp_path: Path, gateways: Gateways, older: str) -> None:
    releases = {"client": NEW, "gateway": NEW, "worker": NEW, older: SERVED}
    use_worker(tmp_path, gateways, **releases)


@pytest.mark.ray
def test_a_released_gateway_serves_an_island_on_ray(
    tmp_path: Path, gateways: Gateways, cluster: str
) -> None:
    island = paxos_ray.launch("shop", 3, secret=SECRET)
    try:
        island.actors("orders", Order)
        with Shop(tmp_path) as shop:
            use_island(shop, gateways, cluster, client=SERVED, gateway=SERVED)
    finally:
        island.shutdown()
