"""A run starts its clients, and stops all of them. The cluster is a fake."""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import pytest

from paxos_ray.chaos import client
from paxos_ray.chaos.checks import CallHistory
from paxos_ray.chaos.client import ClientPool
from paxos_ray.chaos.random_calls import Load
from paxos_ray.wire.errors import TimedOut
from paxos_ray.wire.signing import Credentials, credentials_of

pytestmark = pytest.mark.slow

LOAD = Load("chaos-x", 1, 2, 10.0, 0, 600.0)
CREDENTIALS = credentials_of("shop", "correct horse battery staple")


class FakeIsland(NamedTuple):
    name: str = "shop"
    credentials: Credentials = CREDENTIALS


class FakeLedger:
    def __init__(self) -> None:
        self.closed = False

    def close(self) -> None:
        self.closed = True

    def take(self, timeout_s: float) -> Sequence[Any]:
        return ()


class FakeTask:
    """A task that finishes when the ledger is closed."""

    def __init__(self, ledger: FakeLedger, arguments: tuple[Any, ...]) -> None:
        self.ledger = ledger
        self.arguments = arguments
        self.awaited = False

    def ready(self) -> bool:
        return self.ledger.closed

    def result(self, timeout_s: float) -> None:
        assert self.ledger.closed, "the client was not asked to end"
        self.awaited = True


class FakeCluster:
    """A cluster on which at most `room` tasks can be started."""

    def __init__(self) -> None:
        self.ledger = FakeLedger()
        self.tasks: list[FakeTask] = []
        self.room = 100

    def nodes(self) -> list[Any]:
        if len(self.tasks) >= self.room:
            raise TimedOut("Ray does not list its nodes")
        return []

    def start(self, function: Callable[..., None], *arguments: Any, **_: Any) -> FakeTask:
        assert function is client.run
        self.tasks.append(FakeTask(self.ledger, arguments))
        return self.tasks[-1]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    fake = FakeCluster()
    monkeypatch.setattr(client.Ledger, "open", lambda: fake.ledger)
    monkeypatch.setattr(client, "nodes", fake.nodes)
    monkeypatch.setattr(client, "start", fake.start)
    return fake


def make_pool() -> ClientPool:
    island: Any = FakeIsland()
    return ClientPool(island, LOAD, 3, "home", CallHistory("chaos-x"))


def test_clients_get_the_credentials_of_the_island(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    pool = make_pool()
    pool.begin()
    pool.end()
    assert len(cluster.tasks) == 3
    asked: list[tuple[str, Credentials]] = []

    class Entered(Exception):
        """Raised instead of creating a client: the test only checks the arguments of `connect`."""

    def enter(name: str, credentials: Credentials) -> Any:
        asked.append((name, credentials))
        return name

    def no_client(*_: Any) -> Any:
        raise Entered

    monkeypatch.setattr(client, "connect", enter)
    monkeypatch.setattr(client, "ChaosClient", no_client)
    for task in cluster.tasks:
        with pytest.raises(Entered):
            client.run(*task.arguments)
    assert asked == [("shop", CREDENTIALS)] * 3


def test_started_clients_stop_if_others_cannot_be_started(
    cluster: FakeCluster,
) -> None:
    cluster.room = 2
    pool = make_pool()
    with pytest.raises(TimedOut):
        pool.begin()
    pool.end()
    assert cluster.ledger.closed
    assert [task.awaited for task in cluster.tasks] == [True, True]
