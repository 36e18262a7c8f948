"""A network-namespace cluster that is shared by all tests and repaired between them."""

import os
import uuid
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from paxos_ray import UnknownIsland
from tests.cluster import work
from tests.cluster.client import Client
from tests.cluster.network import NoNamespaces
from tests.cluster.nodes import HEAD, QUICK_HEALTH_CHECKS, Cluster

NODES = 4
MUST = "PAXOS_RAY_NAMESPACES"
"""If this environment variable is set, tests fail instead of skipping when network namespaces are
unavailable.
"""

HERE = Path(__file__).parent

_running: dict[tuple[int, bool], Cluster] = {}  # a process can own only one cluster at a time


def _shared_cluster(nodes: int, has_quick_checks: bool) -> Cluster:
    """Return a running cluster, reusing the previous file's if it is alike."""
    kind = nodes, has_quick_checks
    if kind not in _running:
        _stop_cluster()
        try:
            _running[kind] = Cluster.up(nodes, QUICK_HEALTH_CHECKS if has_quick_checks else {})
        except NoNamespaces as error:
            if os.environ.get(MUST):
                raise
            pytest.skip(f"no network namespaces here: {error}")
    return _running[kind]


def _stop_cluster() -> None:
    while _running:
        _, cluster = _running.popitem()
        cluster.down()


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(nextitem: pytest.Item | None) -> None:
    """Stop the cluster after this directory's last test. Idle nodes would slow later tests."""
    if nextitem is None or nextitem.path.parent != HERE:
        _stop_cluster()


@pytest.fixture(scope="session")
def _stopped_at_exit() -> Iterator[None]:
    """Stop the cluster even if the run is interrupted."""
    yield
    _stop_cluster()


@pytest.fixture(scope="module")
def lasting(request: pytest.FixtureRequest, _stopped_at_exit: None) -> Cluster:
    """A head and its nodes, possibly broken by an earlier test: use `nodes` instead.

    A file that tests the loss of a node sets `DEFAULT_CHECK_NODES`. It gets that number of nodes
    with Ray's default health checks. Other files get `NODES` nodes with quick checks.
    """
    nodes = getattr(request.module, "DEFAULT_CHECK_NODES", None)
    return _shared_cluster(nodes or NODES, has_quick_checks=nodes is None)


@pytest.fixture(scope="module")
def disposable(lasting: Cluster) -> Iterator[Cluster]:
    """A cluster that is stopped after this file, which may change it beyond repair."""
    yield lasting
    _stop_cluster()


@pytest.fixture
def nodes(lasting: Cluster) -> Iterator[Cluster]:
    """The cluster, repaired: all nodes are alive, and all can reach each other."""
    yield lasting
    lasting.restore()


@pytest.fixture
def name(nodes: Cluster) -> Iterator[str]:
    """A name for an island, which is shut down after the test."""
    yield (chosen := f"island-{uuid.uuid4().hex[:8]}")
    nodes.restore()
    with suppress(UnknownIsland):  # the test has shut it down
        nodes.client(HEAD).call(work.shutdown, chosen)


@pytest.fixture
def user(nodes: Cluster) -> Client:
    """A client on the head, where no citizen runs."""
    return nodes.client(HEAD)
