from contextlib import contextmanager

import pytest

from paxos_ray.local.stand_ins import test_islands
from tests.embedding.conftest import embed as embed
from tests.remote_clients.shop import Shop
from tests.support.gateways import Gateways, disconnect


def pytest_generate_tests(metafunc):
    """Run each test through the folder and through a gateway, unless it is `folder_only`."""
    if "connection" in metafunc.fixturenames:
        is_folder_only = metafunc.definition.get_closest_marker("folder_only")
        connections = ["folder"] if is_folder_only else ["folder", "gateway"]
        metafunc.parametrize("connection", connections, scope="module")


@contextmanager
def shop_in(folder, connection, tmp_path_factory):
    with (
        Gateways(tmp_path_factory.mktemp("gateways")) as gateways,
        Shop(folder, gateways if connection == "gateway" else None) as shop,
    ):
        yield shop
        disconnect(str(folder))


@pytest.fixture(autouse=True)
def without_leftover_test_islands():
    """An island that an earlier test has not shut down would receive these tests' calls."""
    leftovers = test_islands.copy()
    test_islands.clear()
    yield
    test_islands[:0] = leftovers


@pytest.fixture
def shop(tmp_path, connection, tmp_path_factory):
    """A folder whose worker has not started."""
    with shop_in(tmp_path, connection, tmp_path_factory) as shop:
        yield shop


@pytest.fixture(scope="module")
def served(connection, tmp_path_factory):
    """A folder with a running worker, which the tests of a file share."""
    with shop_in(tmp_path_factory.mktemp("served"), connection, tmp_path_factory) as shop:
        shop.start_worker()
        yield shop
