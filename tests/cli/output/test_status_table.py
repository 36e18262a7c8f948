"""The output of `paxos-ray status` for an invented island. No part of it hides another one."""

import json
from dataclasses import replace
from typing import Any

import pytest

from paxos_ray import Autoscale, IslandEvent, IslandStatus, NodeStatus, Position
from paxos_ray.cli.output.render import out
from paxos_ray.cli.output.status_table import show_status, status_json
from paxos_ray.cli.ui.picture import nodes_of
from paxos_ray.island.status import CitizenStatus, CoordinatorStatus
from paxos_ray.wire.reports import Divergence
from tests.cli.statuses import HEALTHY, LEADER, NODES, SILENT, TOP
from tests.core.harness import government

CHANGES = {
    "alarm": {"alarms": ("the log of c0 weighs 60 bytes; the limit is 64",)},
    "scaling": {"autoscale": Autoscale(3, 9, 1_000.0), "reads_per_s": 1_234.0},
    "shape": {"shaped": False},
    "underway": {"underway": ("c4 waits: its package has version 3, this one 1 [/red]",)},
    "divergence": {"divergences": (Divergence(TOP, "stock", ("c1",), True),)},
    "storage": {"storage": "/data"},
    "conversion": {"citizens": (replace(LEADER, conversion=0.4), *HEALTHY.citizens[1:])},
}
NOTES = {
    "alarm": "the log of c0 weighs 60 bytes; the limit is 64",
    "scaling": "now 1,234",
    "shape": "the island has not reached its target yet",
    "underway": "c4 waits: its package has version 3, this one 1 [/red]",
    "divergence": "the replicas of 'stock' disagree as of 3/7; to be replaced: c1",
    "storage": "stored in /data on the nodes of its citizens",
    "conversion": "c0 is moving its tables to a state file: 40%",
}
PLACEMENT_NOTE = "coordinator on 10.0.0.0; the loss of 10.0.0.1 would stop writes"


def shown(status: IslandStatus) -> str:
    with out.capture() as captured:
        show_status(status)
    return captured.get()


def status_with(*cases: str) -> IslandStatus:
    changes: dict[str, Any] = {}
    for case in cases:
        changes |= CHANGES[case]
    return replace(HEALTHY, **changes)


@pytest.mark.parametrize("case", CHANGES)
def test_each_part_is_only_shown_if_it_applies(case: str) -> None:
    assert NOTES[case] in shown(status_with(case))
    assert NOTES[case] not in shown(HEALTHY)
    assert PLACEMENT_NOTE in shown(status_with(case))


def test_all_parts_are_shown_together() -> None:
    output = shown(status_with(*CHANGES))
    assert [text for text in (*NOTES.values(), PLACEMENT_NOTE) if text not in output] == []


def test_the_disk_of_each_citizen_is_shown_if_the_island_is_stored() -> None:
    citizen = replace(LEADER, checkpoint=Position(3, 1), storage_bytes=57_344, storage_lag=12)
    output = shown(replace(status_with("storage"), citizens=(citizen, SILENT)))
    assert all(text in output for text in ("checkpoint", "disk lag", "3/1", "57,344", "12"))
    assert "disk lag" not in shown(HEALTHY)


def test_memory_and_disk_are_shown_apart_for_each_node() -> None:
    old = replace(LEADER, memory_bytes=10**8, free_memory_bytes=10**9, storage_bytes=3 * 10**9)
    new = replace(old, disk_bytes=10**11, free_disk_bytes=2 * 10**10)
    status = replace(status_with("storage"), citizens=(old, new, SILENT))
    memory, disk = "memory 200.0 MB used, 1.0 GB free", "disk 6.0 GB used, 20.0 GB of 100.0 GB free"
    assert f": {memory}" in shown(status) and f": {disk}" in shown(status)
    assert [memory, disk] in [node.usage for node in nodes_of(status, [], [], 0.0)]
    assert status_json(status)["citizens"][1]["free_disk_bytes"] == 2 * 10**10
    assert ": disk 3.0 GB used\n" in shown(replace(status, citizens=(old,))), "an older release"


def test_the_health_comes_first_and_the_events_last() -> None:
    event = IslandEvent(1e9, "died", "warning", "The voter c1 died.")
    status = replace(HEALTHY, health="degraded", health_reason="One is missing.", events=(event,))
    first, *_, last = shown(status).splitlines()
    assert first == "degraded: One is missing." and last.endswith("  The voter c1 died.")
    assert status_json(status)["events"][0]["kind"] == "died"


def test_a_silent_citizen_is_not_called_dead() -> None:
    output = shown(HEALTHY)
    assert "silent" in output
    assert "dead" not in output


def test_in_a_file_nothing_is_cut_or_wrapped() -> None:
    name, node = "harbour " * 40, "node-" * 60
    nodes = (replace(NODES[0], address=node), NODES[1])
    alarm = "the log of c0 " + "weighs " * 100 + "much"
    lines = shown(replace(HEALTHY, name=name, nodes=nodes, alarms=(alarm,))).splitlines()
    assert lines[1].startswith(f"{name}: 2 citizens")
    assert any(node in line for line in lines)
    assert alarm in lines


def test_json_has_everything_that_needs_an_alert() -> None:
    output = json.loads(json.dumps(status_json(status_with(*CHANGES))))
    assert output["republic"] == "a9"
    assert output["shaped"] is False
    assert output["underway"] == [NOTES["underway"]]
    assert output["divergences"] == [
        {"promise": "3/7", "object": "stock", "citizens": ["c1"], "decided": True}
    ]
    assert json.loads(json.dumps(status_json(HEALTHY)))["divergences"] == []


def test_json_has_the_role_and_positions_of_each_citizen() -> None:
    leader, silent = json.loads(json.dumps(status_json(HEALTHY)))["citizens"]
    keys = ("role", "top", "minimum", "applied")
    assert [leader[key] for key in keys] == ["writer", "3/7", "3/2", "3/6"]
    assert [silent[key] for key in keys] == [None, None, None, None]


def test_json_leaves_nothing_out() -> None:
    """New fields of the status must be added to the JSON, or to the exceptions in this test."""
    output = status_json(HEALTHY)
    names = set(IslandStatus.__dataclass_fields__) - {"name", "governments", "_is_stopped"}
    assert names <= set(output)
    assert set(CitizenStatus.__dataclass_fields__) <= set(output["citizens"][0])
    assert set(NodeStatus.__dataclass_fields__) <= set(output["nodes"][0])
    assert set(CoordinatorStatus.__dataclass_fields__) <= set(output["coordinator"])


def test_no_node_is_called_dispensable_while_a_voter_does_not_respond() -> None:
    status = replace(HEALTHY, nodes=tuple(replace(node, vital=False) for node in NODES))
    assert "coordinator on 10.0.0.0" in shown(status) and "would not stop" not in shown(status)
    assert "would not stop" in shown(replace(status, citizens=(LEADER,)))


@pytest.mark.parametrize(("population", "is_short"), [(3, False), (5, True)])
def test_an_island_that_is_only_moving_a_citizen_has_reached_its_target(
    population: int, is_short: bool
) -> None:
    moving = government("ab", "c", "d", acclimated="abc")
    status = replace(status_with("shape", "underway"), government=moving, population=population)
    assert (NOTES["shape"] in shown(status)) == is_short
