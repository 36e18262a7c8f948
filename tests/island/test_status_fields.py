"""The public status of a citizen fits the report from which it is copied."""

from typing import get_type_hints

from paxos_ray import CitizenStatus
from paxos_ray.island.status import REPORTED, status_from_report
from paxos_ray.wire.reports import CitizenReport
from tests.coordinator.reports import report

ABOUT_THE_ISLAND = {"stores", "is_held", "quota_bytes", "is_full", "state_bytes", "object_bytes"}
ABOUT_THE_ISLAND |= {"level", "offered_level", "keeps_level"}


def test_each_reported_field_reaches_users():
    in_messages = {"catch_up", "install_failures", "install_error", "disk_problem", "unattended_s"}
    in_messages.add("python_needs")
    assert set(CitizenReport._fields) == {*REPORTED.values(), *ABOUT_THE_ISLAND, *in_messages}


def test_each_reported_field_has_the_same_type_in_the_status_and_is_explained_there():
    public, sent = get_type_hints(CitizenStatus), get_type_hints(CitizenReport)
    for name, source in REPORTED.items():
        assert public[name] | None == sent[source] | None, name
        assert f"    {name}: " in CitizenStatus.__doc__, name


def test_fields_with_another_name_are_copied():
    leader = status_from_report("shop", report(entries=7, heft=9)).leader
    assert (leader.node_id, leader.log_entries, leader.log_heft) == ("node", 7, 9)
