import pytest

from tests.remote_clients.conftest import without_leftover_test_islands  # noqa: F401
from tests.remote_clients.shop import Shop
from tests.support.gateways import Gateways


@pytest.fixture
def gateways(tmp_path_factory):
    with Gateways(tmp_path_factory.mktemp("gateways")) as gateways:
        yield gateways


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    """A worker with a gateway that uses TLS, which the tests of a file share."""
    with (
        Gateways(tmp_path_factory.mktemp("gateways")) as gateways,
        Shop(tmp_path_factory.mktemp("served"), gateways) as shop,
    ):
        shop.start_worker(session_ms=3_600_000)
        yield shop
