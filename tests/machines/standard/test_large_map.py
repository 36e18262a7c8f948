"""A map with many keys, in small pages: deletions, expiry and undone calls agree with the model."""

import pickle
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_ray.core.position import Position
from paxos_ray.machines.context import MISSED, Context
from paxos_ray.machines.errors import MachineError
from paxos_ray.machines.level import Feature
from paxos_ray.machines.paging import paged_map
from paxos_ray.machines.paging.deferred_free import set_release_handler
from paxos_ray.machines.standard import base, key_index
from paxos_ray.machines.standard import map as map_module
from paxos_ray.machines.standard.key_index import SessionKeyIndex
from paxos_ray.machines.standard.map import Map
from paxos_ray.machines.values.digest import digest
from paxos_ray.machines.values.paged_snapshot import snapshot_level
from tests.machines.standard.twins import SESSIONS, Twins

KEYS = [f"{letter}{number:02}" for letter in "abc" for number in range(25)]


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name, size in (
        (paged_map, "PAGE", 8),
        (paged_map, "_MERGE_BELOW", 2),
        (key_index, "MAX_PART_SIZE", 8),
        (key_index, "_MERGE_BELOW", 2),
        (map_module, "_BULK_KEYS", 4),
    ):
        monkeypatch.setattr(module, name, size)


def random_change(random: Random, depth: int = 0) -> tuple[Any, ...]:
    """Return a call that changes a map, mostly one that concerns many keys."""
    key, other = sorted(random.choices(KEYS, k=2))
    ttl_ms = random.choice((None, None, 10, 50, 200))
    candidates: list[tuple[Any, ...]] = [
        ("put", key, random.randrange(9), ttl_ms, random.random() < 0.3),
        ("put", other, "x", ttl_ms),
        ("touch", key, ttl_ms),
        ("increment", key),
        ("delete", key),
    ]
    if random.random() < 0.1:
        candidates = [
            ("delete_range", key, other),
            ("delete_prefix", key[0]),
            ("delete_range", key),
        ]
    elif not depth and random.random() < 0.2:
        calls = [random_change(random, 1) for _ in range(random.randrange(9))]
        candidates = [("transaction", [], calls)]
    return random.choice(candidates)


@settings(deadline=None, max_examples=30)
@given(seed=st.integers(0, 2**32))
def test_a_large_map_agrees_with_its_model(seed: int) -> None:
    random, twins = Random(seed), Twins(Map)
    for _ in range(150):
        step = random.random()
        session = random.choice(SESSIONS)
        if step < 0.9:
            twins.call(session, *random_change(random))
        elif step < 0.95:
            twins.wait(random.randrange(1, 60))
        elif step < 0.97:
            twins.end(session)
        else:
            twins.restore()
    start, end = sorted(random.choices(KEYS, k=2))
    twins.ask("range", start, end, random.randrange(1, 30), random.random() < 0.5)
    twins.ask("count", start[0])
    twins.ask("count")


@settings(deadline=None, max_examples=30)
@given(seed=st.integers(0, 2**32), level=st.sampled_from((1, 2, Feature.PAGED_STATE)))
def test_a_restored_map_behaves_like_the_original(seed: int, level: int) -> None:
    random, one, other = Random(seed), Map(), Map()
    for entry in range(200):
        if random.random() < 0.03:
            with snapshot_level(level):
                snapshot = one.snapshot()
            other = Map()
            other.restore(pickle.loads(pickle.dumps(snapshot)))
        change = random_change(random)
        outcomes = []
        for each in (one, other):
            context = Context(Position(1, entry), entry * 5, random_session(entry), level=level)
            while (due := each.due()) is not None and due <= context.stamp:
                each.tick(context)
            try:
                reply = each.apply(change[0], change[1:], context)
            except MachineError as error:
                reply = str(error)
            if entry % 40 == 0:
                each.session_ended(SESSIONS[0], context)
            outcomes.append((reply, context._events, each.due()))
        assert outcomes[0] == outcomes[1]
    assert digest(one.snapshot()) == digest(other.snapshot())


def random_session(entry: int) -> Position:
    return SESSIONS[entry % len(SESSIONS)]


def filled(count: int) -> Map:
    store = Map()
    for key in range(count):
        store.apply("put", (f"{key:04}", key, 100, True), Context(Position(1, 1), 0, SESSIONS[0]))
    return store


@pytest.mark.parametrize("level", [2, Feature.PAGED_STATE])
def test_a_large_number_of_events_is_not_published(
    monkeypatch: pytest.MonkeyPatch, level: int
) -> None:
    monkeypatch.setattr(map_module, "MANY_EVENTS", 29)
    monkeypatch.setitem(Context.publish.__globals__, "MANY_EVENTS", 29)
    actions: list[Any] = [
        lambda machine, context: machine.apply("delete_prefix", ("",), context),
        lambda machine, context: machine.session_ended(SESSIONS[0], context),
        lambda machine, context: machine.tick(context),
        lambda machine, context: machine.apply(
            "transaction", ((), [("delete_range", "", "0015"), ("delete_range",)]), context
        ),
    ]
    for action in actions:
        machine, context = filled(30), Context(Position(1, 2), 100, level=level)
        action(machine, context)
        assert [event.value for event in context._events] == [MISSED]
        assert (machine.query("count", ()), machine.query("revision", ())) == (0, 31)
        after = Context(Position(1, 3), 100, level=level)
        machine.apply("put", ("a", 1), after)
        assert [event.value for event in after._events] == [("put", 1, 32)]


def test_deleted_keys_are_released_unless_the_call_is_undone() -> None:
    released: list[Any] = []
    set_release_handler(released.append)
    try:
        machine, context = filled(30), Context(Position(1, 2), 0)
        refused = [("delete_prefix", ""), ("put", "a", "x"), ("increment", "a")]
        with pytest.raises(MachineError):
            machine.apply("transaction", ((), refused), context)
        assert not released
        machine.apply("transaction", ((), [("delete_prefix", "")]), context)
    finally:
        set_release_handler(None)
    assert len(released) == 3, "keys, times to live, sessions"
    for large in released:
        while large.let_go():
            pass
    assert not machine.query("count", ())


MARKED = st.dictionaries(st.sampled_from(KEYS), st.integers(0, 9))


@settings(deadline=None)
@given(
    filled=MARKED,
    changes=st.lists(st.tuples(st.sampled_from(KEYS), st.none() | st.integers(0, 9)), max_size=90),
    bounds=st.tuples(st.sampled_from(KEYS), st.sampled_from(KEYS)).map(sorted),
)
def test_owned_keys_agree_with_a_dict(filled, changes, bounds) -> None:
    index, model = SessionKeyIndex((filled[key], key) for key in sorted(filled)), dict(filled)
    check(index, model)
    for key, mark in changes:
        if key in model:
            index.remove(model.pop(key), key)
        if mark is not None:
            index.add(mark, key)
            model[key] = mark
        check(index, model)
    start = bounds[0]
    for end in (None, bounds[1]):
        gone = index.cut(start, end)
        outside = {key: model[key] for key in model if key < start or (end and key >= end)}
        check(index, outside)
        index.paste(start, end, gone)
        check(index, model)
    with pytest.raises(ValueError, match="no mark"):
        index.remove(10, "a00")


def check(index: SessionKeyIndex, model: dict[str, int]) -> None:
    assert bool(index) is bool(model)
    assert index.first() == min(model.values(), default=None)
    ordered = sorted((mark, key) for key, mark in model.items())
    for mark in (0, 4, 9):
        assert index.until(mark) == [key for each, key in ordered if each <= mark]
        assert index.until(mark, 5) == [key for each, key in ordered if each <= mark][:5]
        assert index.having(mark) == [key for each, key in ordered if each == mark]
        assert index.having(mark, 2) == [key for each, key in ordered if each == mark][:2]


def test_a_mass_expiry_is_spread_over_several_entries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(base, "MAX_ENDED_PER_ENTRY", 8)
    one, other = filled(20), filled(20)
    left, again = [], True
    while one.due() is not None:
        one.tick(Context(Position(1, 2), 100))
        left.append(one.query("count", ()))
    assert left == [12, 4, 0]
    while again:
        again = other.session_ended(SESSIONS[0], Context(Position(1, 2), 0))
        left.append(other.query("count", ()))
    assert left[3:] == [12, 4, 0]
    assert (one.query("revision", ()), other.query("revision", ())) == (23, 23)
    old = filled(20)
    old.tick(Context(Position(1, 2), 100, level=2))
    assert (old.query("count", ()), old.query("revision", ())) == (0, 21)
