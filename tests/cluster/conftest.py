"""A network-namespace cluster that is shared by all tests and repaired between them."""

from __future__ import annotations

import os
import uuid
from collections.abc import Iterator, Mapping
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

_clusters: list[Cluster] = []


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(nextitem: pytest.Item | None) -> None:
    """Stop the cluster after this directory's last test. Idle nodes would slow later tests."""
    if nextitem is None or nextitem.path.parent != HERE:
        for cluster in _clusters:
            cluster.down()


@pytest.fixture(scope="session")
def lasting() -> Iterator[Cluster]:
    """A head and `NODES` nodes, possibly broken by an earlier test: use `nodes` instead.

    Its health checks are quick, so the files that test the loss of a node override this fixture.
    """
    yield from shared_cluster(NODES, QUICK_HEALTH_CHECKS)


def shared_cluster(nodes: int, more: Mapping[str, str]) -> Iterator[Cluster]:
    """Run a cluster for a `lasting` fixture. The arguments are those of `Cluster.up`."""
    try:
        cluster = Cluster.up(nodes, more)
    except NoNamespaces as error:
        if os.environ.get(MUST):
            raise
        pytest.skip(f"no network namespaces here: {error}")
    with cluster:
        _clusters.append(cluster)
        yield cluster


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
