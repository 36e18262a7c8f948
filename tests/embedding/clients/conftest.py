from contextlib import contextmanager

import pytest

import paxos_ray
from paxos_ray.client.outages import outages
from paxos_ray.embedding.clients import folder_client
from paxos_ray.local.stand_ins import test_islands
from tests.embedding.clients.shop import Shop
from tests.support.soon import until


@contextmanager
def shop_in(folder):
    with Shop(folder) as shop:
        yield shop
        for proxy in folder_client._proxies.values():
            if proxy.directory.is_relative_to(folder):  # it would keep looking for its worker
                proxy.fail(paxos_ray.IslandShutDown("the test is over"))
        until(lambda: not outages)


@pytest.fixture(autouse=True)
def without_leftover_test_islands():
    """An island that an earlier test has not shut down would receive these tests' calls."""
    leftovers = test_islands.copy()
    test_islands.clear()
    yield
    test_islands[:0] = leftovers


@pytest.fixture
def shop(tmp_path):
    """A folder whose worker has not started."""
    with shop_in(tmp_path) as shop:
        yield shop


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    """A folder with a running worker, which the tests of a file share."""
    with shop_in(tmp_path_factory.mktemp("served")) as shop:
        shop.start_worker()
        yield shop
