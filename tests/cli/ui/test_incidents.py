"""How the live page sums up events: incidents, lost members, and whether data was lost."""

from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import IslandEvent
from paxos_ray.cli.ui.incidents import RECENT_S, incidents_in, safety_of
from paxos_ray.cli.ui.picture import nodes_of
from tests.cli.ui.made_up import NOW, event, failover, status


def told(events: list[Any]) -> list[str]:
    return [f"{each.title} {each.outcome}".strip() for each in incidents_in(events)]


def test_overlapping_failures_are_told_apart() -> None:
    events = failover()
    events.insert(
        1, event("host_died", "The host h1 of 'carts' on ::1 is gone: it ended. More.", "h1")
    )
    events.insert(2, event("degraded"))
    events.append(event("host_started", subject="h3", replaces="h1"))
    assert told(events) == [
        "The leader died. The others elected a new leader. Writes paused for 41 ms. "
        "A replacement replica joined.",
        "A host of 'carts' died. A new host took its place and resumed from the stored state.",
    ]


def test_a_failure_after_a_return_is_another_incident() -> None:
    silent = event("silent", "The voter b on 10.0.0.2 stopped answering: timeout.", "b")
    title = "A voter stopped responding."
    assert told([silent, event("returned", subject="b"), silent]) == [
        f"{title} It is responding again.",
        title,
    ]


@pytest.mark.parametrize("kind", ["deputy", "quorum_lost"])
def test_recovered_health_resolves_an_incident_that_has_no_closing_event(kind: str) -> None:
    trouble = event(kind, "Trouble.", severity="warning")
    events = [trouble, event("healthy", time=NOW), trouble]
    assert told(events) == ["Trouble.", "Trouble."]
    assert [incident.resolved_at for incident in incidents_in(events)] == [NOW, None]


def test_a_coordinator_restart_resolves_its_loss() -> None:
    events = [event(kind, severity="warning") for kind in ("deputy", "coordinator")]
    assert told(events) == ["Text. Ray started another coordinator."]


def test_planned_changes_and_unknown_kinds_are_incidents_only_if_they_are_warnings() -> None:
    planned = [event(kind, subject="d") for kind in ("scaling", "joined", "left", "new kind")]
    assert told([*planned, event("pause")]) == []
    assert told([event("new kind", "Odd: very. More.", severity="error")]) == ["Odd. More."]


@pytest.mark.parametrize(
    ("state", "events", "title"),
    [
        (status(), failover(), "Nothing was lost"),
        (status(silent="a"), [], "Nothing was lost"),
        (status(silent="ab"), [], "Not known yet"),
        (status(a="leader", b="constituent", c="constituent"), [], "Not so far"),
        (status(a="leader", b="constituent", c="constituent", silent="a"), [], "Not known yet"),
        (status(), [event("data_loss"), *failover()], "Data may be lost"),
        (status(), [event("values_lost")], "Data may be lost"),
        (status(), [event("restored", time=NOW - RECENT_S)], "Not recently"),
        (status(), [event("resumed", "They were not synced.")], "Not known"),
        (status(), [event("quorum_regained")], "Not known"),
        (status(), [event("coordinator", "It knows of no earlier events.")], "No loss on record"),
        (status(), [event("recovered", "No acknowledged write was lost.")], "Nothing was lost"),
    ],
)
def test_no_loss_is_claimed_only_where_it_is_certain(state: Any, events: Any, title: str) -> None:
    assert safety_of(state, events, NOW).title == title


def test_actors_are_not_said_to_keep_their_states_when_data_may_be_lost() -> None:
    died = event("host_died", "The host h1 is gone: it ended.", "h1")
    started = event("host_started", subject="h2", replaces="h1")
    assert "kept" not in told([event("data_loss", severity="error"), died, started])[-1]


def members(state: Any, events: list[Any], now: float = NOW) -> dict[str, Any]:
    nodes = nodes_of(state, events, incidents_in(events), now)
    return {member.id: member for node in nodes for member in node.members}


def test_a_dead_leader_and_its_replacement_stay_for_some_minutes() -> None:
    found = members(status(), failover())
    assert (found["x"].state, found["x"].seat, found["x"].replaced_by) == ("died", "leader", "c")
    assert found["c"].replaces == "x"
    later = members(status(), failover(), NOW + RECENT_S)
    assert "x" not in later and later["c"].replaces is None


def test_a_citizen_that_came_back_from_its_file_is_not_dead() -> None:
    died = event("died", subject="b")
    assert members(status(silent="b"), [died])["b"].state == "died"
    assert members(status(), [died])["b"].state == "serving"
    back = [died, event("returned", subject="b")]
    assert members(status(silent="b"), back)["b"].state == "silent"


def test_a_node_that_is_gone_keeps_its_address_and_has_no_serving_host() -> None:
    state, host = status(), SimpleNamespace(id="h1", node_id="x", pid=1)
    state.actors = [SimpleNamespace(name="carts", hosts=[host])]
    events = [event("died", "The voter x on 10.0.0.9 died: Ray said so.", "x")]
    gone = nodes_of(state, events, [], NOW)[-1]
    assert (gone.alive, gone.address) == (False, "10.0.0.9")
    assert members(state, events)["h1"].state == "silent"


def test_the_wording_of_events_decides_nothing() -> None:
    def new(kind: str, severity: Any, **fields: Any) -> IslandEvent:
        return IslandEvent(
            NOW, kind, severity, "The leader: No acknowledged write was lost.", **fields
        )

    events = [
        new("died", "warning", subject="y", role="read replica"),
        new("died", "warning", subject="x", role="leader", node_id="x", address="::9"),
        new("elected", "info"),
        new("pause", "info", title="Writes paused."),
        new("alarm", "warning", title="Full.", detail="Make room."),
    ]
    assert told(events) == [
        "A read replica died.",
        "The leader died. The others elected a new leader. Writes paused.",
        "Full. Make room.",
    ]
    assert "::9" in [node.address for node in nodes_of(status(), events, [], NOW)]
    assert safety_of(status(), events, NOW).verdict == "unknown"
    certain = [
        new("elected", "info", nothing_lost=True),
        new("coordinator", "info", lacks_past=True),
    ]
    assert safety_of(status(), certain, NOW).title == "No loss on record"
