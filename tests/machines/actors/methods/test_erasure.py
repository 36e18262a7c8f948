"""The store erases an actor by itself, in short entries, whatever its host is doing."""

import pickle
from typing import Any

import pytest

from paxos_ray.machines.actors.methods import erasure_methods
from paxos_ray.machines.actors.schema.erasure_rows import ErasureCursor, ErasureProgress
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.schema.rows import AFTER, DEAD
from paxos_ray.machines.actors.schema.run_rows import COMPLETED, RUNNING, SIGNAL_RUN, RunRow
from paxos_ray.machines.actors.schema.step_rows import ASK, StepOrder
from paxos_ray.machines.errors import ActorErased, UnknownMethod
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import REGISTRY, with_key
from paxos_ray.machines.replica import message_router
from paxos_ray.machines.replica.replica import Replica
from tests.machines.actors.group import KEY, NAME, SLOT, Store
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop

SECRET = b"Elm Street 7"
BEGINNING = tuple(ErasureCursor())
BOUND = 3
MANY = 3 * BOUND + 1


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Store:
    for module in (message_router, erasure_methods):
        monkeypatch.setattr(module, "ERASED_PER_ENTRY", BOUND)
        monkeypatch.setattr(module, "SEARCHED_PER_ENTRY", BOUND)
    return Store(Shop(ScriptedLog())).start()


def erase(store: Store, cursor: Any = BEGINNING) -> ErasureProgress:
    return ErasureProgress._make(store.change("erase", KEY, cursor))


def erase_all(store: Store) -> list[int]:
    """The number of rows that each entry has erased. A copy of the state agrees after each."""
    counts = []
    cursor: Any = BEGINNING
    while cursor is not None:
        erased, cursor = erase(store, cursor)
        counts.append(erased)
        copy = Replica()
        copy.restore(pickle.loads(state_of(store)))
        assert copy.digest() == store.shop.replica.digest()
    return counts


def state_of(store: Store) -> bytes:
    return pickle.dumps(store.shop.replica.snapshot())


def commit_runs(store: Store, number: int, *runs: RunRow) -> bool:
    host, epoch = store.fetch("epoch", SLOT)
    commit = host, [(SLOT, epoch, number)], *[[]] * 7
    accepted, *_ = store.change("commit_with_items", commit, [], [run.plain() for run in runs])
    return bool(accepted)


def post_outside(store: Store, method: str, *arguments: Any) -> None:
    store.shop.send((REGISTRY, "messages.post", (NAME, f"actors.{method}", arguments, 0, 1)))


def fill(store: Store) -> None:
    """Give the actor `MANY` rows of each kind, and another actor as many in the same tables."""
    numbers = range(1, MANY + 1)
    for _ in numbers:
        store.post(SECRET)
    assert store.commit(
        1,
        states=[(KEY, SECRET, 1, b"")],
        handled=[(number, DEAD, SECRET.decode()) for number in numbers],
        timers=[(KEY, id, AFTER, 10_000, 0, "timer", "add", SECRET) for id in numbers],
        results=[(f"4:{KEY}{number}", 10_000, SECRET, SECRET) for number in numbers],
    )
    ended = [RunRow(SLOT, KEY, f"e{n}", "add", COMPLETED, output=(SECRET,)) for n in numbers]
    assert commit_runs(store, 2, *ended, RunRow(SLOT, KEY, "open", "add", RUNNING))
    for key, data in ((KEY, SECRET), ("sbob", b"Oak Street 1")):
        for number in numbers:
            start = "actors.start_run", (key, f"q{number}", "add", data, b"digest", True)
            store.change("with_attributes", (data.decode(), 1, ()), key, f"q{number}", *start)
            store.change("notify_run", key, f"q{number}", SIGNAL_RUN, data, True)
            store.change("post", key, "add", data, 10_000, len(data))
            post_outside(store, "notify_run", key, "unknown", SIGNAL_RUN, data, True)


@pytest.mark.parametrize("is_held", [False, True])
@pytest.mark.parametrize("interrupted_after", [0, 1, 9, 17])
def test_a_large_actor_goes_in_short_entries(
    store: Store, is_held: bool, interrupted_after: int
) -> None:
    fill(store)
    if is_held:
        store.shop.replica.hold()
        for key in (KEY, "sbob") * BOUND:
            post_outside(store, "deliver", key, "add", SECRET if key == KEY else b"", 0, 1)
    cursor: Any = BEGINNING
    for _ in range(interrupted_after):
        _, cursor = erase(store, cursor)
    assert SECRET in state_of(store)
    assert max(erase_all(store)) <= 3 * BOUND
    assert SECRET not in state_of(store)
    assert sum(erase_all(store)) == 0
    summary = store.ask("summary")
    assert (summary["runs"], summary["waiting"], summary["dead"]) == ({"queued": MANY}, 3 * MANY, 0)
    outside = store.shop.replica.query(REGISTRY, "messages.backlog", ())
    assert (outside["dead"], outside["waiting"]) == (MANY, BOUND * is_held)


def test_a_commit_in_flight_cannot_bring_the_actor_back(store: Store) -> None:
    assert store.commit(1, states=[(KEY, SECRET, 1, b"")])
    host, epoch = store.fetch("epoch", SLOT)
    erase_all(store)
    states = [(SLOT, KEY, SECRET, 1, b"")]
    accepted, *_ = store.change("commit", host, [(SLOT, epoch, 2)], states, *[[]] * 6)
    assert not accepted and SECRET not in state_of(store)


def test_the_slot_keeps_its_epoch_if_its_host_has_nothing_of_the_actor(store: Store) -> None:
    assert commit_runs(store, 1, RunRow(SLOT, KEY, "id", "add", COMPLETED, reply=SECRET))
    store.post(SECRET, delay_ms=10_000)
    owner = store.fetch("epoch", SLOT)
    assert erase_all(store) == [2]
    assert store.fetch("epoch", SLOT) == owner


@pytest.mark.parametrize("has_work", [False, True])
def test_an_actor_that_is_new_since_its_deletion_stays_unless_it_has_work(
    store: Store, has_work: bool
) -> None:
    pause = KEY, 1, AFTER, 10_000, 0, SECRET.decode(), "", b""  # after a message has failed
    own = [(KEY, id, AFTER, 10_000, 0, "timer", "add", b"new") for id in range(2, MANY)]
    assert store.commit(1, states=[(KEY, b"new", 1, b"")], timers=[pause, *own])
    for _ in range(MANY):
        store.post(SECRET, delay_ms=10_000)
    if has_work:
        store.post(SECRET)
    owner = store.fetch("epoch", SLOT)
    cursor: Any = tuple(ErasureCursor(was_deleted=True))
    while cursor is not None:
        _, cursor = erase(store, cursor)
    assert SECRET not in state_of(store)
    found = store.ask("inspect", KEY)
    left = found["state"], len(found["timers"]), store.fetch("epoch", SLOT) == owner
    assert left == ((None, 0, False) if has_work else (b"new", len(own), True))


def test_what_the_actor_gets_during_its_erasure_goes_too(store: Store) -> None:
    fill(store)
    cursor: Any = BEGINNING
    while not ErasureCursor._make(cursor).key:
        _, cursor = erase(store, cursor)
    store.change("claim", "h-1", [SLOT])
    assert store.commit(1, states=[(KEY, SECRET, 1, b"")])
    while cursor is not None:
        _, cursor = erase(store, cursor)
    assert SECRET not in state_of(store)


@pytest.mark.parametrize("has_finished", [False, True])
def test_the_outcome_of_a_detached_step_is_not_kept(store: Store, has_finished: bool) -> None:
    order = StepOrder(ASK, "tag", 1, b"", "train:0:1", "1 GPU", 30_000)
    assert commit_runs(store, 1, RunRow(SLOT, KEY, "id", "add", RUNNING, orders=(tuple(order),)))
    attempt = KEY, "id", "tag", 1
    report = "report_attempt", attempt, "process", 1, [SECRET], SECRET, SECRET
    store.change("claim_attempt", attempt, "process", "node", 7)
    if has_finished:
        store.change(*report)
    erase_all(store)
    if not has_finished:
        assert store.ask("attempt", attempt) is not None, "its process may still run"
        store.change(*report)
    assert store.ask("attempt", attempt) is None and SECRET not in state_of(store)


def test_a_repeated_message_of_a_method_is_dropped_instead_of_dying(store: Store) -> None:
    message = NAME, "actors.deliver", (KEY, "add", SECRET, 0, 1)
    start = NAME, "actors.start_run", (KEY, "id", "add", SECRET, b"digest", True)
    posts = [
        (REGISTRY, "messages.post", (*each, 0, 1))
        for each in (with_key(message, f"4:{KEY}key", 10_000, b"digest"), start)
    ]
    store.shop.send(*posts)
    erase_all(store)
    store.shop.send(*posts)
    assert SECRET not in state_of(store)


def test_an_earlier_level_has_no_erasure() -> None:
    store = Store(Shop(ScriptedLog()), Feature.ERASURE - 1).start()
    with pytest.raises(UnknownMethod):
        erase(store)


@pytest.mark.parametrize("level", [Feature.ERASURE, Feature.ERASED_WORK])
def test_the_steps_of_older_hosts_are_fenced(level: int) -> None:
    store = Store(Shop(ScriptedLog()), level).start()
    assert commit_runs(store, 1, RunRow(SLOT, KEY, "id", "add", RUNNING, entries=(b"start",)))
    erase_all(store)
    envelope = "for_parent", tuple(Parent(NAME, KEY, "id", is_cleanup=False))
    message = "actors.post", (KEY, "add", SECRET, 0, 1)
    if level < Feature.ERASED_WORK:
        assert store.change(*envelope, *message)
        return
    for write in (message, ("actors.start_child", (KEY, "child", "add", SECRET, b"", False, ""))):
        with pytest.raises(ActorErased):
            store.change(*envelope, *write)
    committed = "sbob", "child", "add", b"", b"", True, ""
    assert store.change(*envelope, "actors.start_child", committed)
