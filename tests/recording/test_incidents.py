"""The incidents of recorded runs are those that happened, and no others."""

from pathlib import Path

import pytest

from paxos_ray.core.position import Position
from paxos_ray.simulation import Diagram, Incident, diagram, incidents, records
from tests.recording.stories import record
from tests.simulator.seeds import Workload, record_schedule

DEATH = "enqueue a x; run 10; crash a; wait 30; hint b a; run 11; enqueue b y; run 500"
KEPT = "No committed write was lost."


def failures(drawing: Diagram) -> list[Incident]:
    return [incident for incident in incidents(drawing) if incident.severity != "info"]


def story(directory: Path, commands: str) -> Diagram:
    """The diagram of an island with the leader a, the majority a and b, and the minority c."""
    return diagram(records(record(directory, f"citizens a b c; {commands}")))


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        (DEATH, ["The leader a died; writes paused for 51 ms; b leads."]),
        (
            "crash a; run 2000",
            ["The leader a stopped; writes were not possible for up to 1.0 s; b leads."],
        ),
        (
            "hint b a; run 500",
            [
                "The leader a was reported dead, but was alive; "
                "writes were not possible for up to 50 ms; b leads."
            ],
        ),
        (
            "pause a; run 3000; resume a; run 500",
            [
                "The leader a was not heard by b for too long; "
                "writes were not possible for up to 1.0 s; b leads."
            ],
        ),
        (
            "crash b; run 2000",
            [
                "The leader a got no answer from b; "
                "writes were not possible for up to 100 ms; a leads again."
            ],
        ),
        ("crash c; run 2000", ["The voter c stopped answering."]),
        ("pause c; run 3000; resume c; run 500", ["The voter c did not answer for 3.0 s."]),
        (
            "crash a; run 300; crash c; run 4700",
            [
                "The leader a stopped; no record shows a leader in the remaining 4.8 s.",
                "The voter c stopped answering.",
            ],
        ),
    ],
)
def test_a_failure_is_told_with_its_cause(
    tmp_path: Path, commands: str, expected: list[str]
) -> None:
    assert [incident.text for incident in failures(story(tmp_path, commands))] == expected


@pytest.mark.parametrize(
    "commands",
    [
        "enqueue a x; run 500; crash a; hint b a; run 0 only b; crash c; run 300",
        "enqueue a x; run 500; crash c; run 300; crash b; run 300",
        "join d; embark a d; run 1000; emigrate a d; run 500; crash d; run 3000",
    ],
)
def test_a_shutdown_or_a_planned_removal_is_no_failure(tmp_path: Path, commands: str) -> None:
    assert failures(story(tmp_path, commands)) == []


def test_planned_changes_are_listed(tmp_path: Path) -> None:
    found = incidents(story(tmp_path, "hand_over a b; run 500"))
    assert [incident.text for incident in found] == [
        "The island was founded by a.",
        "b joined as a read replica.",
        "c joined as a read replica.",
        "b and c became voters.",
        "The leader a handed over to b, without an election.",
    ]
    assert {incident.severity for incident in found} == {"info"}


def test_the_log_of_the_new_leader_is_compared_with_the_old_one(tmp_path: Path) -> None:
    drawing = story(tmp_path, DEATH)
    (death,) = failures(drawing)
    assert death.detail.endswith(KEPT) and death.pause_ms == 51
    seats = drawing.governments[7]
    assert seats.after == Position(6, 1)
    drawing.governments[7] = seats._replace(after=Position(6, 0))
    (loss,) = failures(drawing)
    assert loss.severity == "error" and loss.detail.endswith("6/1, but goes on after 6/0.")
    del drawing.governments[7]
    assert "lost" not in failures(drawing)[0].detail


def test_a_leader_whose_record_was_cut_short_has_not_died(tmp_path: Path) -> None:
    record(tmp_path, "citizens a b c; run 3000; hand_over a b; run 3000")
    lines = (tmp_path / "a.jsonl").read_bytes().splitlines(keepends=True)
    (tmp_path / "a.jsonl").write_bytes(b"".join(lines[: len(lines) // 2]))  # its disk was full
    (change,) = failures(diagram(records(tmp_path)))
    assert change.text == "The leader a was replaced; b leads."
    assert change.pause_ms is None


@pytest.mark.parametrize("missing", ["a", "b"])
def test_a_missing_record_is_no_pause(tmp_path: Path, missing: str) -> None:
    record(tmp_path, f"citizens a b c; {DEATH}; run 2000")
    (tmp_path / f"{missing}.jsonl").unlink()
    (change,) = failures(diagram(records(tmp_path)))
    assert change.text == "The leader a was replaced; b leads."
    assert change.detail == f"The record of {missing} is missing." and change.pause_ms is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workload", "seeds"), [(Workload.SEED, (3, 7, 108)), (Workload.RESTARTS, (2, 4, 7))]
)
def test_incidents_agree_with_the_simulator(
    tmp_path: Path, workload: Workload, seeds: tuple[int, ...]
) -> None:
    deaths = 0
    for seed in seeds:
        trace: list[str] = []
        summary = record_schedule(seed, tmp_path, workload, trace.append)
        drawing = diagram(records(tmp_path / str(seed)))
        assert drawing.duration < 1.1 * summary.elapsed_ms, seed
        assert incidents(drawing)[0].kind == "founding", seed
        crashed = {line.split()[-1] for line in trace if "-> crash" in line}
        for incident in incidents(drawing):
            assert "were lost" not in incident.detail, seed
            if incident.kind == "restart" and incident.severity != "info":
                assert incident.begins < incident.ends, (seed, incident)
            assert 0 <= incident.begins <= incident.ends <= drawing.duration, (seed, incident)
            if incident.text.split(";")[0].endswith(("died", "stopped")):
                assert incident.citizen in crashed, (seed, incident)
                deaths += 1
    assert deaths
