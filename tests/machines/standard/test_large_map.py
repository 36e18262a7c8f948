"""A map with many keys, in small pages: deletions, expiry and undone calls agree with the model."""

from __future__ import annotations

import pickle
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_ray.core.position import Position
from paxos_ray.machines import Context, MachineError
from paxos_ray.machines.context import MISSED
from paxos_ray.machines.level import Feature
from paxos_ray.machines.paging import paged_map
from paxos_ray.machines.paging.deferred_free import set_release_handler
from paxos_ray.machines.standard import base, key_index, map_entries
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
        (map_entries, "_BULK_KEYS", 4),
    ):
        monkeypatch.setattr(module, name, size)


def a_change(chance: Random, depth: int = 0) -> tuple[Any, ...]:
    """Return a call that changes a map, mostly one that concerns many keys."""
    key, other = sorted(chance.choices(KEYS, k=2))
    ttl_ms = chance.choice((None, None, 10, 50, 200))
    made: list[tuple[Any, ...]] = [
        ("put", key, chance.randrange(9), ttl_ms, chance.random() < 0.3),
        ("put", other, "x", ttl_ms),
        ("touch", key, ttl_ms),
        ("increment", key),
        ("delete", key),
    ]
    if chance.random() < 0.1:
        made = [("delete_range", key, other), ("delete_prefix", key[0]), ("delete_range", key)]
    elif not depth and chance.random() < 0.2:
        calls = [a_change(chance, 1) for _ in range(chance.randrange(9))]
        made = [("transaction", [], calls)]
    return chance.choice(made)


@settings(deadline=None, max_examples=30)
@given(seed=st.integers(0, 2**32))
def test_a_large_map_agrees_with_its_model(seed: int) -> None:
    chance, twins = Random(seed), Twins(Map)
    for _ in range(150):
        step = chance.random()
        session = chance.choice(SESSIONS)
        if step < 0.9:
            twins.call(session, *a_change(chance))
        elif step < 0.95:
            twins.wait(chance.randrange(1, 60))
        elif step < 0.97:
            twins.end(session)
        else:
            twins.restore()
    start, end = sorted(chance.choices(KEYS, k=2))
    twins.ask("range", start, end, chance.randrange(1, 30), chance.random() < 0.5)
    twins.ask("count", start[0])
    twins.ask("count")


@settings(deadline=None, max_examples=30)
@given(seed=st.integers(0, 2**32), level=st.sampled_from((1, 2, Feature.PAGED_STATE)))
def test_a_restored_map_behaves_like_the_original(seed: int, level: int) -> None:
    chance, one, other = Random(seed), Map(), Map()
    for entry in range(200):
        if chance.random() < 0.03:
            with snapshot_level(level):
                snapshot = one.snapshot()
            other = Map()
            other.restore(pickle.loads(pickle.dumps(snapshot)))
        change = a_change(chance)
        told = []
        for each in (one, other):
            context = Context(Position(1, entry), entry * 5, chance_session(entry), level=level)
            while (due := each.due()) is not None and due <= context.stamp:
                each.tick(context)
            try:
                reply = each.apply(change[0], change[1:], context)
            except MachineError as error:
                reply = str(error)
            if entry % 40 == 0:
                each.session_ended(SESSIONS[0], context)
            told.append((reply, context._events, each.due()))
        assert told[0] == told[1]
    assert digest(one.snapshot()) == digest(other.snapshot())


def chance_session(entry: int) -> Position:
    return SESSIONS[entry % len(SESSIONS)]


def filled(count: int) -> Map:
    made = Map()
    for key in range(count):
        made.apply("put", (f"{key:04}", key, 100, True), Context(Position(1, 1), 0, SESSIONS[0]))
    return made


@pytest.mark.parametrize("level", [2, Feature.PAGED_STATE])
def test_a_large_number_of_events_is_not_published(
    monkeypatch: pytest.MonkeyPatch, level: int
) -> None:
    monkeypatch.setattr(map_module, "MANY_EVENTS", 29)
    monkeypatch.setitem(Context.publish.__globals__, "MANY_EVENTS", 29)
    deeds: list[Any] = [
        lambda machine, context: machine.apply("delete_prefix", ("",), context),
        lambda machine, context: machine.session_ended(SESSIONS[0], context),
        lambda machine, context: machine.tick(context),
        lambda machine, context: machine.apply(
            "transaction", ((), [("delete_range", "", "0015"), ("delete_range",)]), context
        ),
    ]
    for deed in deeds:
        machine, context = filled(30), Context(Position(1, 2), 100, level=level)
        deed(machine, context)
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
    made, model = SessionKeyIndex((filled[key], key) for key in sorted(filled)), dict(filled)
    check(made, model)
    for key, mark in changes:
        if key in model:
            made.remove(model.pop(key), key)
        if mark is not None:
            made.add(mark, key)
            model[key] = mark
        check(made, model)
    start = bounds[0]
    for end in (None, bounds[1]):
        gone = made.cut(start, end)
        there = {key: model[key] for key in model if key < start or (end and key >= end)}
        check(made, there)
        made.paste(start, end, gone)
        check(made, model)
    with pytest.raises(ValueError, match="no mark"):
        made.remove(10, "a00")


def check(made: SessionKeyIndex, model: dict[str, int]) -> None:
    assert bool(made) is bool(model)
    assert made.first() == min(model.values(), default=None)
    ordered = sorted((mark, key) for key, mark in model.items())
    for mark in (0, 4, 9):
        assert made.until(mark) == [key for each, key in ordered if each <= mark]
        assert made.until(mark, 5) == [key for each, key in ordered if each <= mark][:5]
        assert made.having(mark) == [key for each, key in ordered if each == mark]
        assert made.having(mark, 2) == [key for each, key in ordered if each == mark][:2]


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
