"""The named fields of the store's changes are checked before anything changes."""

import pytest

from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import InvalidArguments, IslandHeld, UnknownMethod, UnknownObject
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.standard.base import Standard
from paxos_ray.machines.standard.method_spec import change, fields_since
from paxos_ray.machines.values.argument_kinds import FLAG
from tests.machines.actors.methods.played import Group
from tests.machines.shop import Shop

START = "sa", "id", "work", b"", b"", False


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"colour": "red"}, "start_run has no field"),
        ({"key": "sb"}, "start_run has no field"),
        ({1: 2}, "start_run has no field"),
        ({"holder": 1}, "holder must be text"),
        ({"attributes": ("t", "high", None)}, "attributes must be a tenant"),
        ({"large_value": ("digest",)}, "large_value must be a digest and a reference"),
        (["holder"], "its fields must be a dict"),
    ],
)
def test_a_start_with_a_wrong_field_changes_nothing(log, fields, error):
    group = Group(Shop(log), "jobs", LEVEL)
    before = log.replica.digests()["jobs"]
    with pytest.raises(InvalidArguments, match=error):
        group.change("start_run", *START, fields)
    assert log.replica.digests()["jobs"] == before


def test_below_their_level_fields_get_the_errors_of_earlier_releases(log):
    group = Group(Shop(log), "jobs", Feature.NAMED_FIELDS - 1)
    released = r"^start_run\(key, id, method, payload, digest, is_committed\) takes 6 arguments, 7 "
    with pytest.raises(InvalidArguments, match=released):
        group.change("start_run", *START, {"holder": "h"})
    with pytest.raises(UnknownMethod):
        group.change("commit_turns", group.host, [])


@pytest.mark.parametrize("method", ["commit_turns", "claim_slots"])
@pytest.mark.parametrize(("name", "refusal"), [("jobs", IslandHeld), ("missing", UnknownObject)])
def test_a_held_or_missing_group_does_not_know_a_change_below_its_level(log, method, name, refusal):
    """A citizen of an earlier release has no such method, and all must give the same reply."""
    group = Group(Shop(log), "jobs", Feature.NAMED_FIELDS - 1)
    log.replica.hold()
    change = name, f"actors.{method}", ("host", [])
    with pytest.raises(UnknownMethod):
        value_of(*group.shop.send(change))
    group.raise_level(Feature.NAMED_FIELDS)
    with pytest.raises(refusal):
        value_of(*group.shop.send(change))


def test_a_missing_group_gives_the_released_error_for_a_released_change_below_its_level(log):
    group = Group(Shop(log), "jobs", Feature.DEPENDENT_RUNS - 1)
    with pytest.raises(UnknownObject):
        value_of(*group.shop.send(("missing", "actors.give_up_children", ("sa", "id"))))


def test_a_later_field_is_unknown_below_its_own_level():
    class Lamp(Standard):
        @fields_since(is_dim=LEVEL + 1)
        @change(is_on=FLAG, is_dim=FLAG)
        def switch(self, context, *, is_on=False, is_dim=False):
            """Do nothing."""

    spec = Lamp.changes["switch"]
    spec.check_fields({"is_on": True}, LEVEL)
    spec.check_fields({"is_dim": True}, LEVEL + 1)
    with pytest.raises(InvalidArguments, match="has no field"):
        spec.check_fields({"is_dim": True}, LEVEL)
