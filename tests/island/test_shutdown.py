"""Which actors a shutdown kills if another island takes the name at any moment meanwhile."""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest
import ray
from ray.exceptions import ActorDiedError

from paxos_ray import StorageError, TimedOut, retry
from paxos_ray.client.interfaces import NoAnswer
from paxos_ray.island import shutdown as ending
from paxos_ray.island.shutdown import kill_actors
from paxos_ray.machines.level import LEVEL
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import names
from paxos_ray.transport.rpc import pack_answer
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, DEPUTY, HOST, STARTER, namespace
from paxos_ray.wire.signing import NO_SECRET
from tests.support.clocks import time_with


class Actor:
    """An actor of the island whose cluster id is `republic`."""

    def __init__(self, name: str, republic: str, id: int) -> None:
        self.name, self.republic = name, republic
        self._actor_id = id.to_bytes(4, "big")
        self.dead = self.hangs = False
        identity = SimpleNamespace(republic=republic)
        self.greet = self._method("greet", republic)
        self.testify = self._method("testify", SimpleNamespace(identity=identity))

    def _method(self, name: str, answer: Any) -> Any:
        def remote(_: bytes) -> Any:
            future: Future[bytes] = Future()
            if self.dead:
                future.set_exception(ActorDiedError())
            elif not self.hangs:
                future.set_result(pack_answer(NO_SECRET, name, answer))
            return SimpleNamespace(future=lambda: future)

        return SimpleNamespace(remote=remote)


class Cluster:
    """A mock of Ray, which calls `happens` at the call with the number `at`. If `forgets` is false,
    the first look-up finds the oldest actor of that name, even if it is dead. The first `lingers`
    lists after an actor has died still have its name."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.actors: list[Actor] = []
        self.calls = 0
        self.at, self.happens = -1, lambda: None
        self.forgets = True
        self.lingers = 0
        self._ids = count()
        monkeypatch.setattr(ray, "is_initialized", lambda: True)
        monkeypatch.setattr(ray, "get_actor", self._get_actor)
        monkeypatch.setattr(ray, "kill", self._kill)
        monkeypatch.setattr(ray.util, "list_named_actors", self._list)
        monkeypatch.setattr(ending, "_ANSWER_TIMEOUT_S", 0.01)
        monkeypatch.setattr(ending, "await_exit", lambda _: None)

    def launch(self, republic: str, citizens: int = 2) -> Peer:
        names = [COORDINATOR, DEPUTY, *(f"{CITIZEN}{republic}{n}" for n in range(citizens))]
        self.actors += [Actor(name, republic, next(self._ids)) for name in names]
        return Peer(self.of(republic)[0], NO_SECRET.under(republic))

    def of(self, republic: str) -> list[Actor]:
        return [each for each in self.actors if each.republic == republic and not each.dead]

    def end(self, republic: str) -> None:
        for each in self.of(republic):
            each.dead = True

    def _called(self) -> None:
        if threading.current_thread() is not threading.main_thread():
            return  # a client that another test has left
        self.calls += 1
        if self.calls == self.at:
            self.happens()

    def _get_actor(self, name: str, namespace: str) -> Actor:
        self._called()
        known = [each for each in self.actors if each.name == name]
        alive = [each for each in known if not each.dead]
        if known and not self.forgets:
            self.forgets = True
            return known[0]
        if not alive:
            raise ValueError(name)
        return alive[-1]

    def _kill(self, actor: Actor) -> None:
        self._called()
        actor.dead = True

    def _list(self, all_namespaces: bool) -> list[dict[str, str]]:
        self._called()
        listed = [each for each in self.actors if not each.dead or self.lingers > 0]
        self.lingers -= any(each.dead for each in self.actors)
        return [{"name": each.name, "namespace": namespace("rome")} for each in listed]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    return Cluster(monkeypatch)


def replaces(cluster: Cluster) -> None:
    cluster.end("first")
    cluster.launch("second")


def late(cluster: Cluster) -> None:
    """The coordinator launches another citizen just before it is killed."""
    cluster.actors.append(Actor(f"{CITIZEN}late", "first", 99))


@pytest.mark.parametrize("forgets", [True, False])
@pytest.mark.parametrize("happens", [replaces, late])
def test_an_island_s_own_actors_are_killed_and_no_others(
    monkeypatch: pytest.MonkeyPatch, happens: Callable[[Cluster], None], forgets: bool
) -> None:
    def ended(at: int) -> Cluster:
        cluster = Cluster(monkeypatch)
        first = cluster.launch("first")
        cluster.at, cluster.happens = at, lambda: happens(cluster)
        cluster.forgets = forgets
        kill_actors("rome", first, 10.0)
        return cluster

    calls = ended(at=-1).calls
    assert calls > 10
    for at in range(1, calls):  # the last call only finds that nothing is left
        cluster = ended(at)
        assert not cluster.of("first"), at
        assert len(cluster.of("second")) == (4 if happens is replaces else 0), at


@pytest.mark.slow
def test_the_names_are_free_afterwards(cluster: Cluster) -> None:
    """Ray may still list an actor that it does not find any more."""
    first = cluster.launch("first")
    cluster.lingers = 3
    kill_actors("rome", first, 10.0)
    assert names("rome") == []


@pytest.mark.slow
def test_an_island_that_was_already_replaced_counts_as_shut_down(cluster: Cluster) -> None:
    first = cluster.launch("first")
    replaces(cluster)
    kill_actors("rome", first, 0.0)
    assert len(cluster.of("second")) == 4


@pytest.mark.slow
def test_actors_without_a_coordinator_are_recognised_by_their_cluster_id(cluster: Cluster) -> None:
    first = cluster.launch("first")
    cluster.of("first")[0].dead = True
    kill_actors("rome", first, 10.0)
    assert not cluster.of("first")
    cluster.launch("second")
    cluster.of("second")[0].dead = True
    kill_actors("rome", first, 10.0)
    assert len(cluster.of("second")) == 3


@pytest.mark.slow
def test_an_island_is_shut_down_after_a_recovery_too(cluster: Cluster) -> None:
    first = cluster.launch("first")
    cluster.end("first")
    cluster.launch("first+1-x")
    kill_actors("rome", first, 10.0)
    assert not cluster.of("first+1-x")


@pytest.mark.slow
def test_an_island_whose_actors_hang_can_be_shut_down(cluster: Cluster) -> None:
    first = cluster.launch("first")
    for each in cluster.of("first"):
        each.hangs = True
    kill_actors("rome", first, 10.0)
    assert not cluster.of("first")


@pytest.mark.slow
def test_the_error_names_actors_that_do_not_respond(cluster: Cluster) -> None:
    first = cluster.launch("first")
    for each in cluster.of("first"):
        each.hangs = True
    cluster.of("first")[0].dead = True
    with pytest.raises(TimedOut, match=CITIZEN):
        kill_actors("rome", first, 0.0)


@pytest.mark.slow
def test_the_coordinator_is_killed_before_the_actors_that_it_would_replace(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    killed = []
    monkeypatch.setattr(
        ray, "kill", lambda actor: killed.append(actor.name) or cluster._kill(actor)
    )
    kill_actors("rome", cluster.launch("first"), 30.0)
    assert killed[:2] == [COORDINATOR, DEPUTY]


class SlowSaver:
    """A citizen that needs 100 s of its own clock for a checkpoint, and hangs at `hangs_at`."""

    def __init__(self, hangs_at: int) -> None:
        self.now = 0
        self._hangs_at = hangs_at
        self.introduce = self._method(lambda: SimpleNamespace(level=LEVEL))
        self.testify = self._method(lambda: SimpleNamespace(register=None, applied=7, top=7))
        self.pause_writes = self._method(lambda: min(self.now, hangs_at) * 10**6)
        self.save = self._method(self._await_save)

    def _method(self, answer: Callable[[], object]) -> Any:
        return SimpleNamespace(remote=lambda *_: SimpleNamespace(get=lambda _: answer()))

    def _await_save(self) -> int:
        self.now += 1
        if min(self.now, self._hangs_at) < 100:
            raise NoAnswer("it is saving")
        return 7


@pytest.mark.parametrize(("hangs_at", "ends_at"), [(100, 100), (50, 80)])
def test_a_shutdown_waits_for_the_final_state_while_it_is_being_written(
    hangs_at: int, ends_at: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    citizen, shown = SlowSaver(hangs_at), list[str]()
    monkeypatch.setattr(retry, "real_time", time_with(monotonic=lambda: citizen.now))
    is_saved = ending._FinalCheckpoint([citizen], retry.Deadline(30), shown.append).write()
    assert (is_saved, citizen.now) == (hangs_at == 100, ends_at)
    assert shown[-1].startswith(f"{hangs_at} MB")


def test_a_failed_final_flush_leaves_the_citizens_alive(cluster: Cluster) -> None:
    def fail() -> None:
        raise StorageError("/archive", "it is full")

    with pytest.raises(StorageError):
        kill_actors("rome", cluster.launch("first"), 10.0, fail)
    assert [each.name for each in cluster.of("first")] == [f"{CITIZEN}first0", f"{CITIZEN}first1"]


def test_a_slow_final_flush_leaves_time_to_kill_the_citizens(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster, times = Cluster(monkeypatch), [0.0]
    monkeypatch.setattr(retry, "real_time", time_with(monotonic=lambda: times[-1]))
    kill_actors("rome", cluster.launch("first"), 1.0, lambda: times.append(20.0))
    assert cluster.of("first") == []


@pytest.mark.parametrize(("creator", "late"), [(COORDINATOR, CITIZEN), (STARTER + "job", HOST)])
def test_an_actor_that_a_dying_process_creates_is_killed(
    monkeypatch: pytest.MonkeyPatch, creator: str, late: str
) -> None:
    cluster, created = Cluster(monkeypatch), Actor(late + "late", "old", 101)
    coordinator = cluster.launch("old")
    cluster.actors.append(Actor(STARTER + "job", "old", 100))

    def await_exit(actors: list[Actor]) -> None:
        cluster.actors += [created for each in actors if each.name == creator and each.dead]

    monkeypatch.setattr(ending, "await_exit", await_exit)
    monkeypatch.setattr(ending, "has_had_process", lambda _: False)  # Ray does not know this host
    kill_actors("rome", coordinator, 60.0)
    assert created.dead
