"""The output of `paxos-ray replay` for records that match, that differ, and that are rejected."""

import errno
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from paxos_ray.simulation import records
from tests.recording import stories
from tests.recording.resealing import resealed
from tests.simulator.seeds import record_schedule


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("kept")
    record_schedule(22, directory)
    return directory / "22"


@pytest.fixture
def recorded(original: Path, tmp_path: Path) -> Path:
    """A copy of the records of one schedule, which the test may damage."""
    for path in original.iterdir():
        (tmp_path / path.name).write_bytes(path.read_bytes())
    return tmp_path


def change_timeout(path: Path) -> None:
    """Change the record, as if the citizen had been created with another timeout."""
    resealed(path, lambda ls: [ls[0].replace(b'"timeout":', b'"timeout":1'), *ls[1:]])


@pytest.mark.slow
def test_matching_records(program: Any, recorded: Path) -> None:
    ran = program("replay", recorded)
    assert ran.code == 0, ran.err
    count = len(list(recorded.iterdir()))
    assert ran.out.count("identical") == count
    assert f"of {count} citizens gave the recorded outputs" in ran.out
    report = json.loads(program("replay", recorded, "--json").out)
    assert report["identical"] is True
    assert [record["file"] for record in report["records"]] == sorted(
        path.name for path in recorded.iterdir()
    )
    assert all(record["inputs"] > record["governments"] > 0 for record in report["records"])
    assert all(record["entries"] > 0 for record in report["records"])


def test_one_file(program: Any, recorded: Path) -> None:
    ran = program("replay", recorded / "a.jsonl")
    assert ran.code == 0, ran.err
    assert "of one citizen gave the recorded outputs" in ran.out


def test_a_difference_is_shown_with_the_lines_before_it(program: Any, recorded: Path) -> None:
    change_timeout(recorded / "a.jsonl")
    ran = program("replay", recorded)
    assert ran.code == 1
    assert ran.out.count("identical") == len(list(recorded.iterdir())) - 1
    assert "gave the recorded outputs" not in ran.out
    report = json.loads(program("replay", recorded, "--json").out)
    assert report["identical"] is False
    (difference,) = [r["difference"] for r in report["records"] if r["difference"]]
    line, parts = difference["line"], difference["parts"]
    assert f"DIFFERS in line {line}" in " ".join(ran.out.split())
    assert f"a.jsonl, line {line}: the first difference" in ran.out
    assert [each["line"] for each in difference["before"]] == list(range(line - 5, line))
    for each in difference["before"]:
        assert each["text"][:500] in ran.out
    for part in parts:
        assert f"{part}, recorded: " in ran.out
        assert f"{part}, replayed: " in ran.out


def test_a_difference_far_within_a_line_is_shown(program: Any, recorded: Path) -> None:
    """Only the part of the line around the difference is shown, with its path."""
    number = 0

    def changed(lines: list[bytes]) -> list[bytes]:
        nonlocal number
        for at, line in enumerate(lines):
            if line.startswith(b'{"call":"outbox"') and line.endswith(b'"stateful":true}}}}'):
                if len(line) > 2_000:
                    number = at + 1
                    forged = line.removesuffix(b"true}}}}") + b"false}}}}"
                    return [*lines[:at], forged, *lines[at + 1 :]]
        raise AssertionError("no pulse is that long")

    resealed(recorded / "a.jsonl", changed)
    ran = program("replay", recorded / "a.jsonl")
    assert ran.code == 1
    assert f"a.jsonl, line {number}: the first difference" in ran.out
    lines_by_label = {
        line.split(": ")[0].strip(): line
        for line in ran.out.splitlines()
        if line.strip().startswith("gives")
    }
    assert '"stateful": false}}}}' in lines_by_label["gives, recorded"]
    assert '"stateful": true}}}}' in lines_by_label["gives, replayed"]
    assert all(len(line) < 800 for line in lines_by_label.values())
    (where,) = [line for line in lines_by_label if "differs first at" in line]
    assert where.startswith("gives differs first at requests/")
    assert where.endswith("/stateful")


def test_a_difference_of_types_alone_is_shown(program: Any, recorded: Path) -> None:
    """In Python, 1 equals 1.0, but in a record the two differ."""
    ticket = b""

    def changed(lines: list[bytes]) -> list[bytes]:
        nonlocal ticket
        for at, line in enumerate(lines):
            ticket = line.rpartition(b'"gives":')[2]
            if line.startswith(b'{"call":"enqueue"') and ticket.isdigit():
                return [*lines[:at], line + b".0", *lines[at + 1 :]]
        raise AssertionError("nothing is enqueued")

    resealed(recorded / "a.jsonl", changed)
    ran = program("replay", recorded / "a.jsonl")
    assert ran.code == 1
    assert f"gives, recorded: {ticket.decode()}.0\n" in ran.out
    assert f"gives, replayed: {ticket.decode()}\n" in ran.out


@pytest.mark.slow
@pytest.mark.parametrize("name", ["[bold]x.jsonl", f"{'long-' * 30}.jsonl"])
def test_a_file_name_is_shown_unchanged(program: Any, recorded: Path, name: str) -> None:
    (recorded / "a.jsonl").rename(recorded / name)
    assert name in program("replay", recorded).out


@pytest.mark.parametrize("length", [0, 20])
def test_a_torn_header_is_rejected(program: Any, recorded: Path, length: int) -> None:
    path = recorded / "a.jsonl"
    path.write_bytes(path.read_bytes()[:length])
    ran = program("replay", path)
    assert ran.code == 4
    assert "line 1: the f" in ran.err
    assert "--up-to-torn" not in ran.err


@pytest.mark.slow
def test_a_torn_record_is_rejected_unless_told_otherwise(program: Any, recorded: Path) -> None:
    path = recorded / "a.jsonl"
    lines = len(path.read_bytes().splitlines())
    path.write_bytes(path.read_bytes()[:-7])
    ran = program("replay", recorded)
    assert ran.code == 4
    assert "REFUSED" in ran.out
    assert f"a.jsonl, line {lines}: the last line is cut off; --up-to-torn" in ran.err
    assert ran.out.count("identical") == len(list(recorded.iterdir())) - 1
    (refused,) = [
        record["refused"]
        for record in json.loads(program("replay", recorded, "--json").out)["records"]
        if record["refused"]
    ]
    assert refused["line"] == lines

    ran = program("replay", recorded, "--up-to-torn")
    assert ran.code == 0
    assert f"a.jsonl: line {lines}, the last, is cut off" in ran.out
    report = json.loads(program("replay", path, "--up-to-torn", "--json").out)
    assert report["records"][0]["torn_line"] == lines
    assert report["records"][0]["inputs"] == lines - 2


def test_a_difference_counts_more_than_a_rejection(program: Any, recorded: Path) -> None:
    change_timeout(recorded / "a.jsonl")
    (recorded / "foreign.jsonl").write_text("hello\n")
    ran = program("replay", recorded)
    assert ran.code == 1
    assert "foreign.jsonl, line 1: the file is not a paxos_ray record" in ran.err


def test_links_are_followed_but_each_folder_is_read_once(
    program: Any, recorded: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    place = tmp_path_factory.mktemp("links")
    (place / "node").symlink_to(recorded)
    (place / "round").symlink_to(place)
    (place / "same").symlink_to(recorded)
    (place / "z.jsonl").symlink_to(place / "gone")
    ran = program("replay", place, "--json")
    assert ran.code == 4
    *report, lost = json.loads(ran.out)["records"]
    assert lost["file"] == "z.jsonl"
    assert "No such file" in lost["refused"]["why"]
    assert [each["file"] for each in report] == [f"node/{path.name}" for path in records(recorded)]


def test_an_unreadable_folder_is_reported(
    program: Any, recorded: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (recorded / "secret").mkdir()
    listed = Path.iterdir

    def forbidden(self: Path) -> Any:
        if self.name == "secret":
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(self))
        return listed(self)

    monkeypatch.setattr(Path, "iterdir", forbidden)
    ran = program("replay", recorded)
    assert ran.code == 4
    assert f"{recorded / 'secret'}: Permission denied" in ran.err.replace("\n", "")


@pytest.mark.slow
def test_output_errors_have_their_own_exit_codes(recorded: Path) -> None:
    run = [sys.executable, "-m", "paxos_ray.cli", "replay", str(recorded)]
    with Path("/dev/full").open("w") as full:
        ran = subprocess.run(run, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert ran.returncode == 6
    assert "No space left" in ran.stderr
    assert "Traceback" not in ran.stderr
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "w") as unread:
        ran = subprocess.run(run, stdout=unread, stderr=subprocess.PIPE, text=True, check=False)
    assert (ran.returncode, ran.stderr) == (141, "")


def test_a_folder_without_records_is_rejected(program: Any, tmp_path: Path) -> None:
    ran = program("replay", tmp_path)
    assert (ran.code, ran.out) == (4, "")
    assert f"there is no record in {tmp_path}" in ran.err
    assert program("replay", tmp_path / "nowhere").code == 2


@pytest.mark.slow
def test_incidents_are_listed(program: Any, tmp_path: Path) -> None:
    stories.record(tmp_path, "citizens a b c; crash c; run 2000")
    ran = program("replay", tmp_path)
    assert ran.code == 0, ran.err
    assert " s  The voter c stopped answering." in ran.out and "joined" not in ran.out
