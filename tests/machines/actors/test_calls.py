"""Typed calls of the store, and the operations that they are on islands of each level."""

import re
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.machines.actors.calls import (
    Store,
    change_of,
    for_parent,
    is_start,
    level_of,
    query_of,
    recipient_of,
    unwrapped,
)
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import sends_to_code, with_key
from paxos_ray.machines.values.plain_pickle import dumps, loads
from tests.machines.actors.methods.old_callers import for_level

PACKAGE = Path(paxos_ray.__file__).parent
PARENT = Parent("orders", "sp", "parent", is_cleanup=False)
RUN = "sa", "id"
START = *RUN, "work", b"payload", b"", True


def test_only_the_state_machines_name_operations_by_strings():
    """They are stored under `calls`. All other code must let the type checker see its calls."""
    operations = {*Store.changes, *Store.queries}
    for path in PACKAGE.rglob("*.py"):
        named = set(re.findall(r"""["']actors\.(\w+(?=["'])|[{%])""", path.read_text("utf-8")))
        allowed = operations if path.is_relative_to(PACKAGE / "machines") else set()
        if path.name == "released_names.py":
            allowed = {"standard"}  # the name of a former package
        assert named <= allowed, f"{path}: use query_of, change_of or wire_name"


def test_arguments_are_sent_in_order_and_without_defaults():
    query = query_of("jobs", Store.family, "sa", most=3, id="id")
    assert query == ("jobs", "actors.family", ("sa", "id", 3))
    assert change_of("jobs", Store.scale, hosts=2) == ("jobs", "actors.scale", (2,))
    with pytest.raises(AssertionError, match="skips an argument"):
        query_of("jobs", Store.family, "sa", "id", 3, after=1)


def test_fields_are_sent_in_one_order_and_without_defaults():
    assert change_of("jobs", Store.start_run, *START, holder="")[2] == START
    start = change_of("jobs", Store.start_run, *START, in_parents_place=True, holder="h")
    assert list(start[2][-1].items()) == [("holder", "h"), ("in_parents_place", True)]


@pytest.mark.parametrize("level", [17, 18])
def test_a_start_has_its_envelopes_in_the_released_order(level):
    given = "acme", None, None
    fields = {
        "holder": "h",
        "parent": tuple(PARENT),
        "attributes": given,
        "large_value": ("d", "r"),
    }
    start = change_of("jobs", Store.start_run, *START, **fields)
    child = "actors.start_child", (*START, "h")
    attributed = given, *RUN, "actors.for_parent", (tuple(PARENT), *child)
    kept = "jobs", "actors.keep_value", (*RUN, "d", "r", "actors.with_attributes", attributed)
    assert loads(dumps(for_level(start, level)), True) == kept
    assert for_level(with_key(start, "key", 1, b"digest"), level) == with_key(
        kept, "key", 1, b"digest"
    )
    assert for_level(kept, level) == kept
    assert for_level(start, Feature.NAMED_FIELDS) == start
    assert unwrapped(kept) == ("jobs", *child)
    assert is_start(kept)
    assert is_start(start)


@pytest.mark.parametrize(
    ("method", "arguments", "fields", "level"),
    [
        (Store.start_run, START, {}, Feature.WORKFLOWS),
        (Store.start_run, START, {"parent": PARENT}, Feature.NAMED_FIELDS),
        (Store.start_run, START, {"parent": PARENT, "joins": True}, Feature.JOINED_STARTS),
        (Store.keep_value, (*RUN, "d", "r", "actors.ask_run", ()), {}, Feature.REPLIES),
    ],
)
def test_a_change_needs_the_level_of_its_newest_part(method, arguments, fields, level):
    assert level_of(change_of("jobs", method, *arguments, **fields)) == level


def test_a_commit_is_known_to_run_the_code_of_an_object_in_either_form():
    commit = change_of("jobs", Store.commit_turns, "h", [], messages=[(0, "x", "f", (b"",), 0, 1)])
    assert sends_to_code(commit)
    assert sends_to_code(for_level(commit, 18))


@pytest.mark.parametrize("level", [17, 18, 19])
def test_journals_have_the_released_names_of_messages(level):
    handler = {"is_committed": True}
    messages = {
        "start_run": change_of("jobs", Store.start_run, *START, holder="h", parent=tuple(PARENT)),
        "work": for_parent(PARENT, change_of("jobs", Store.deliver, "sa", "work", b"", 0, 0)),
        "retry_if_failed": change_of("jobs", Store.retry_run, *RUN, keeps_version=True, **handler),
        "delete_if_ended": change_of("jobs", Store.delete_run, *RUN, **handler),
    }
    for name, message in messages.items():
        assert recipient_of(for_level(message, level)) == ("jobs", name)


def test_other_changes_in_envelopes_are_no_starts():
    post = change_of("jobs", Store.post, "sa", "work", b"", 0, 0)
    keyed = for_level(with_key(for_parent(PARENT, post), "key", 1, b""), 18)
    assert (unwrapped(keyed), is_start(keyed), level_of(keyed)) == (post, False, Feature.FAMILIES)
    keeping = change_of("jobs", Store.keep_value, "sa", "id", "d", "r", "", ())
    assert (unwrapped(keeping), level_of(keeping)) == (keeping, Feature.RUN_VALUES)
