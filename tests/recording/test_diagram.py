"""Diagrams of recorded runs: one time for all records, and which records are one run."""

from pathlib import Path

import pytest

from paxos_ray.simulation import Damaged, diagram, records, runs
from tests.recording.resealing import resealed
from tests.recording.stories import record

RELEASED = Path(__file__).parents[1] / "released"


def test_clocks_are_aligned_although_equal_heartbeats_were_lost(tmp_path: Path) -> None:
    joins = "found a; join b ahead=7000000; join c ahead=12345; embark a b; embark a c; settle"
    drawing = diagram(records(record(tmp_path, f"{joins}; cut b | c; run 500; heal; run 5000")))
    assert [track.begins for track in drawing.tracks] == [0, 0, 0]
    assert {m.received - m.sent for m in drawing.messages if m.received is not None} == {0}
    lost = [message for message in drawing.messages if message.received is None]
    assert lost and lost == [message for message in drawing.messages if message.answered is None]


def test_a_slow_response_does_not_move_a_clock(tmp_path: Path) -> None:
    slow = "found a; join b ahead=5000; embark a b; deliver a~0 b; wait 900; answer a~0; carry a~0"
    assert [track.begins for track in diagram(records(record(tmp_path, slow))).tracks] == [0, 0]


def test_a_citizen_that_nobody_reached_does_not_stretch_the_time(tmp_path: Path) -> None:
    joins = "join b ahead=3856000; join c ahead=9000000; cut a | b"
    drawing = diagram(records(record(tmp_path, f"found a; wait 200; {joins}; embark a b; run 500")))
    assert drawing.duration <= 700
    assert drawing.tracks[1].begins == 200


def test_a_leader_that_has_voted_for_another_no_longer_leads(tmp_path: Path) -> None:
    old = diagram(records(record(tmp_path, "citizens a b c; hint b a; run 500"))).tracks[0]
    roles = {state[2] for state in old.states if "promised (7,b)" in state[6]}
    assert roles == {"stands", "follows"}


def test_a_record_that_is_cut_off_is_shown_up_to_there(tmp_path: Path) -> None:
    whole = (record(tmp_path, "citizens a b c") / "a.jsonl").read_bytes()
    torn, damaged = tmp_path / "torn.jsonl", tmp_path / "damaged.jsonl"
    torn.write_bytes(whole[:-9])
    (track,) = diagram([torn]).tracks
    assert track.torn and track.inputs == whole.count(b"\n") - 2
    damaged.write_bytes(whole.replace(b"wakeup", b"wakeUp", 1))
    with pytest.raises(Damaged, match="checksum"):
        diagram([damaged])


def test_a_line_that_no_recorder_writes_is_rejected(tmp_path: Path) -> None:
    path = record(tmp_path, "found a") / "a.jsonl"
    resealed(path, lambda lines: [lines[0], b'{"call":"receive"'])
    with pytest.raises(Damaged, match="line 2: no recorder writes"):
        diagram([path])


def test_each_seed_is_a_run(tmp_path: Path) -> None:
    for seed in "12":
        record(tmp_path / seed, "citizens a b c")
    assert runs(records(tmp_path)) == {str(tmp_path / n): records(tmp_path / n) for n in "12"}


def test_records_of_one_island_are_one_run_wherever_they_are(tmp_path: Path) -> None:
    for path in records(RELEASED / "0.2.0" / "records" / "shop"):
        (tmp_path / path.stem).mkdir()
        (tmp_path / path.stem / path.name).write_bytes(path.read_bytes())
    assert runs(records(tmp_path)) == {str(tmp_path): records(tmp_path)}


def test_two_islands_in_one_directory_are_two_runs(tmp_path: Path) -> None:
    for path in RELEASED.glob("0.[12].0/records/shop/*"):
        (tmp_path / path.name).write_bytes(path.read_bytes())
    found = runs(records(tmp_path))
    assert {name: len(diagram(files).tracks) for name, files in found.items()} == {
        f"{tmp_path} (e9946a00)": 3,
        f"{tmp_path} (856b973d)": 2,
    }
