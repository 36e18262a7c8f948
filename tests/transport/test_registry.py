"""Which client a process uses for an island, by the names of actors that Ray knows."""

import pickle
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import pytest
import ray
from ray.exceptions import ActorDiedError

from paxos_ray import IslandReplaced, IslandShutDown, RayNotInitialised, UnknownIsland, attach
from paxos_ray.gateway.ray_upstream import RayUpstream
from paxos_ray.handles.counter import Counter
from paxos_ray.transport import lookup, registry
from paxos_ray.transport.registry import client, connect
from paxos_ray.transport.rpc import pack_answer
from paxos_ray.wire.settings import COORDINATOR, namespace
from paxos_ray.wire.signing import Credentials, credentials_of

SOON_S = 30.0
OPEN = Credentials()
CALL = ("count", "increment", (1,))


class Handle:
    """The parts of a coordinator's handle that clients need. It responds to `greet` only if it has
    a cluster id, `republic`."""

    def __init__(self, id: str, republic: str = "", credentials: Credentials = OPEN) -> None:
        self._actor_id = id.encode()
        self.greeting: Future[Any] = Future()
        if republic:
            self.greeting.set_result(pack_answer(credentials, "greet", republic))
        self.greet = SimpleNamespace(remote=lambda _: SimpleNamespace(future=lambda: self.greeting))
        self.limits = SimpleNamespace(remote=lambda _: SimpleNamespace(future=Future))

    def dies(self) -> None:
        self.greeting = Future()
        self.greeting.set_exception(ActorDiedError())


class Connection:
    """A fake of Ray that knows the coordinators of two islands. For the namespace `late` it
    responds only when `answers` is set."""

    def __init__(self) -> None:
        self.coordinators = {
            place: Handle(place, "republic") for place in map(namespace, ("rome", "sparta"))
        }
        self.late = ""
        self.worker = "worker"
        self.asked = threading.Event()
        self.answers = threading.Event()

    def get_actor(self, name: str, namespace: str) -> Any:
        if namespace == self.late:
            self.asked.set()
            assert self.answers.wait(SOON_S)
        if name != COORDINATOR or namespace not in self.coordinators:
            raise ValueError(name)
        return self.coordinators[namespace]

    def get_node_id(self) -> str:
        return "node"

    def get_worker_id(self) -> str:
        return self.worker

    def get(self, reference: Any, timeout: float) -> Any:
        return reference.future().result(SOON_S)

    def names(self, coordinator: Handle) -> Handle:
        """Make this actor the coordinator of the island "rome" from now on."""
        self.coordinators[namespace("rome")] = coordinator
        return coordinator


@pytest.fixture
def connection(monkeypatch: pytest.MonkeyPatch) -> Iterator[Connection]:
    connection = Connection()
    clients: Any = {}
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    monkeypatch.setattr(ray, "get_actor", connection.get_actor)
    monkeypatch.setattr(ray, "get", connection.get)
    monkeypatch.setattr(ray, "get_runtime_context", lambda: connection)
    monkeypatch.setattr(ray.util, "list_named_actors", lambda **_: [])
    monkeypatch.setattr(lookup, "NO_SECRET_TIMEOUT_S", 0.0)
    monkeypatch.setattr(lookup, "_FIRST_CALL_TIMEOUT_S", 0.01)
    monkeypatch.setattr(registry, "_clients", clients)
    yield connection
    for each in clients.values():
        each.close(IslandShutDown("the test has ended"))


def test_a_handle_can_be_unpickled_before_ray_is_connected(
    connection: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The call raises the error, and goes through as soon as there is a connection."""
    credentials = OPEN.under("republic")
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    handle = Counter(connect("rome", credentials), "sold")
    with pytest.raises(RayNotInitialised):
        handle.increment.remote()
    again = pickle.loads(pickle.dumps(handle))
    assert repr(again) == "Counter('sold' of island 'rome')"
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    assert not again.increment.remote().done()
    assert again._client.core is connect("rome", credentials)


def test_each_island_has_one_client(connection: Connection) -> None:
    rome = client("rome", OPEN)
    assert client("rome", OPEN) is rome
    assert client("sparta", OPEN) is not rome
    with pytest.raises(ValueError, match="coordinator"):
        client("utopia", OPEN)


def test_a_closed_client_is_replaced(connection: Connection) -> None:
    first = client("rome", OPEN)
    first.close(IslandShutDown("it was shut down"))
    second = client("rome", OPEN)
    assert second is not first
    assert client("rome", OPEN, connection.coordinators[namespace("rome")]) is second


def test_after_a_recovery_a_client_uses_the_new_coordinator(connection: Connection) -> None:
    first = client("rome", OPEN)
    successor = connection.names(Handle("successor", "republic+2-x"))
    assert client("rome", OPEN) is first
    assert first.coordinator.actor is successor
    assert not first.closed


def test_a_client_is_closed_if_another_island_has_its_name(connection: Connection) -> None:
    first = client("rome", OPEN)
    connection.names(Handle("another", "other"))
    second = client("rome", OPEN)
    assert second is not first
    with pytest.raises(IslandShutDown, match="another island has its name"):
        first.write(CALL).result(SOON_S)
    third = client("rome", OPEN.under("third"), connection.names(Handle("third")))
    assert third is not second
    assert isinstance(second.closed_by, IslandShutDown)
    assert not third.closed


def test_a_client_is_closed_even_if_the_other_island_has_the_same_secret(
    connection: Connection,
) -> None:
    secret = credentials_of("rome", "a secret of sixteen bytes")
    connection.names(Handle("first", "republic", secret))
    first = client("rome", secret)
    assert first.credentials == secret.under("republic")
    connection.names(Handle("another", "other", secret))
    second = client("rome", secret)
    assert second.credentials == secret.under("other")
    assert isinstance(first.closed_by, IslandShutDown)


def test_a_handle_s_credentials_are_for_one_founding_of_an_island(connection: Connection) -> None:
    """Handles are pickled with these credentials."""
    first = client("rome", OPEN)
    credentials = first.credentials
    assert credentials.root == "republic"
    assert connect("rome", credentials) is first
    connection.names(Handle("another", "other"))
    assert client("rome", OPEN).credentials.root == "other"
    late = connect("rome", credentials)
    with pytest.raises(IslandReplaced, match="another island has its name"):
        late.write(CALL).result(SOON_S)
    connection.names(Handle("heir", "republic+2-x"))
    connect("rome", credentials).check()


def test_a_handle_is_rejected_if_the_other_island_has_another_secret(
    connection: Connection,
) -> None:
    secret = credentials_of("rome", "a secret of sixteen bytes")
    other = credentials_of("rome", "another secret of more bytes")
    connection.names(Handle("first", "republic", secret))
    credentials = client("rome", secret).credentials
    connection.names(Handle("another", "other", other))
    registry._clients.clear()  # as in another process
    for old in (credentials, OPEN.under("republic")):
        with pytest.raises(IslandReplaced):
            connect("rome", old).write(CALL).result(SOON_S)


def test_a_client_that_does_not_know_its_cluster_id_is_closed_with_its_island(
    connection: Connection,
) -> None:
    connection.names(Handle("silent"))
    first = client("rome", OPEN)
    assert not first.closed
    connection.names(Handle("new", "republic"))
    assert client("rome", OPEN) is not first
    assert isinstance(first.closed_by, IslandReplaced)


def test_a_client_stays_open_until_the_new_coordinator_tells_its_cluster_id(
    connection: Connection,
) -> None:
    first = client("rome", OPEN)
    connection.names(Handle("new"))
    client("rome", OPEN)
    assert not first.closed


def test_a_client_of_an_earlier_connection_to_ray_is_replaced(connection: Connection) -> None:
    first = client("rome", OPEN)
    connection.worker = "another"
    assert client("rome", OPEN) is not first
    for consistency in ("linearizable", "session"):
        with pytest.raises(IslandShutDown, match="attach to the island again"):
            first.read(CALL, consistency=consistency).result(SOON_S)  # type: ignore[arg-type]


def test_connecting_to_one_island_does_not_wait_for_another(connection: Connection) -> None:
    connection.late = namespace("sparta")
    with ThreadPoolExecutor() as pool:
        both = [pool.submit(client, "sparta", OPEN) for _ in range(2)]
        try:
            assert connection.asked.wait(SOON_S)
            assert pool.submit(client, "rome", OPEN).result(SOON_S).island == "rome"
            assert not any(each.done() for each in both)
        finally:
            connection.answers.set()
        assert both[0].result(SOON_S) is both[1].result(SOON_S)


@pytest.mark.parametrize(
    "find",
    [attach, lambda name: RayUpstream(name, OPEN)._find()],
    ids=["attach", "gateway"],
)
def test_only_a_missing_coordinator_means_that_an_island_is_unknown(
    connection: Connection, monkeypatch: pytest.MonkeyPatch, find: Any
) -> None:
    def fail(*_: object) -> None:
        raise ValueError("unrelated")

    monkeypatch.setattr(lookup, "root_at", fail)
    with pytest.raises(UnknownIsland):
        find("athens")
    with pytest.raises(ValueError, match="unrelated"):
        find("rome")
