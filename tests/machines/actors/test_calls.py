"""Typed calls of the store are the operations that earlier releases have sent."""

import re
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.machines.actors.calls import Store, change_of, level_of, query_of
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.starts import Start, for_parent, is_start, unwrapped
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import with_key
from paxos_ray.machines.values.plain_pickle import dumps, loads

PACKAGE = Path(paxos_ray.__file__).parent
PARENT = Parent("orders", "sp", "parent", is_cleanup=False)
START = Start("jobs", "sa", "id", "work", b"payload")


def test_only_the_state_machines_name_operations_by_strings():
    """They lie below `calls`. All other code must let the type checker see its calls."""
    operations = {*Store.changes, *Store.queries}
    for path in PACKAGE.rglob("*.py"):
        named = set(re.findall(r"""["']actors\.(\w+(?=["'])|[{%])""", path.read_text("utf-8")))
        allowed = operations if path.is_relative_to(PACKAGE / "machines") else set()
        assert named <= allowed, f"{path}: use query_of, change_of or wire_name"


def test_arguments_are_sent_in_order_and_without_defaults():
    query = query_of("jobs", Store.family, "sa", most=3, id="id")
    assert query == ("jobs", "actors.family", ("sa", "id", 3))
    assert change_of("jobs", Store.scale, hosts=2) == ("jobs", "actors.scale", (2,))
    with pytest.raises(AssertionError, match="skips an argument"):
        query_of("jobs", Store.family, "sa", "id", 3, after=1)


def test_a_start_has_its_envelopes_in_the_released_order():
    given = "acme", None, None
    start = START._replace(holder="h", parent=PARENT, attributes=given, large_value=("d", "r"))
    child = "actors.start_child", ("sa", "id", "work", b"payload", b"", True, "h")
    attributed = given, "sa", "id", "actors.for_parent", (tuple(PARENT), *child)
    kept = "sa", "id", "d", "r", "actors.with_attributes", attributed
    change = start.change(is_committed=True)
    assert loads(dumps(change), True) == ("jobs", "actors.keep_value", kept)
    assert unwrapped(change) == ("jobs", *child)


@pytest.mark.parametrize(
    ("options", "level"),
    [
        ({}, Feature.WORKFLOWS),
        ({"large_value": ("d", "r")}, Feature.RUN_VALUES),
        ({"large_value": ("d", "r"), "parent": PARENT}, Feature.FAMILIES),
        ({"parent": PARENT, "in_parents_place": True}, Feature.SHARED_PLACES),
    ],
)
def test_a_start_needs_the_level_of_its_latest_option(options, level):
    change = START._replace(**options).change(is_committed=False)
    assert is_start(change)
    assert level_of(change) == level


def test_other_changes_in_envelopes_are_no_starts():
    post = change_of("jobs", Store.post, "sa", "work", b"", 0, 0)
    keyed = with_key(for_parent(PARENT, post), "key", 1, b"")
    assert (unwrapped(keyed), is_start(keyed), level_of(keyed)) == (post, False, Feature.FAMILIES)
    keeping = change_of("jobs", Store.keep_value, "sa", "id", "d", "r", "", ())
    assert (unwrapped(keeping), level_of(keeping)) == (keeping, Feature.RUN_VALUES)
