"""The records of an island on Ray can be replayed elsewhere, whatever happened to the island."""

import errno
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from paxos_ray import CannotRecord, InvalidArgument, islands, launch
from paxos_ray.citizen.clock import TimeoutClock
from paxos_ray.citizen.endpoints import CitizenEndpoints
from paxos_ray.core import Entry
from paxos_ray.machines.operations import encode_open
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.simulation import RecordExists, RecordFile, records, replay
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.messages import WRITE, RelayedCall
from paxos_ray.wire.reports import Identity
from paxos_ray.wire.settings import Settings, TargetSize
from tests.island.load import Load, kill
from tests.support.soon import await_status, is_whole

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

FIRST = 1
"""How many entries a founder writes by itself: one, which raises the feature level."""


def test_an_island_that_lost_its_leader_replays_elsewhere(name: str, tmp_path: Path) -> None:
    island = launch(name, record=tmp_path)
    with Load(island.counter("count")).under_way() as load:
        status = await_status(island, is_whole)
        kill(status.leader_pid)
        load.progress()
        await_status(island, is_whole)
        island.scale(5)
        load.progress()
        island.scale(3)
    government = island.settled(timeout_s=60).leader
    assert government is not None
    island.shutdown()

    environment = {**os.environ, "PYTHONHASHSEED": "271828", "PYTHONPATH": ":".join(sys.path)}
    command = [sys.executable, "-m", "paxos_ray.cli", "replay", str(tmp_path), "--json"]
    ran = subprocess.run(
        [*command, "--up-to-torn"], env=environment, capture_output=True, text=True, check=False
    )
    assert ran.returncode == 0, ran.stdout[-3_000:] + ran.stderr
    report = json.loads(ran.stdout)
    assert report["identical"] is True
    replayed = {record["citizen"]: record for record in report["records"]}
    assert len(replayed) == len(report["records"]) >= 6, "three, one for the dead, two more"
    assert {Path(record["file"]).parts[0] for record in report["records"]} == {name}
    assert all(record["inputs"] > 10 for record in replayed.values())
    last = max(record["governments"] for record in replayed.values())
    assert last > replayed[status.leader.id]["governments"] > 5, "the dead one saw less"


def test_an_island_is_not_launched_if_it_cannot_be_recorded(name: str, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("in the way")
    with pytest.raises(CannotRecord, match=r"file/.* cannot be written on the node at .*: Not a"):
        launch(name, record=tmp_path / "file")
    assert name not in islands()
    with pytest.raises(InvalidArgument, match="absolute"):
        Settings(record="records")


# -- a single citizen, outside an actor ------------------------------------------------------


def founder(directory: Path) -> CitizenEndpoints:
    identity = Identity("founder", "republic", "republic", founder=True)
    return CitizenEndpoints(identity, Settings(record=str(directory)), TargetSize(1, 3))


def ask(citizen: CitizenEndpoints, number: int) -> list[tuple[int, str]]:
    calls = seal([RelayedCall(number, WRITE, encode_open(1000))])
    turn = unseal(citizen.turn("coordinator", 0, calls))
    return [(result.number, result.status) for result in turn.results]


def test_a_citizen_records_a_response_before_it_sends_it(tmp_path: Path) -> None:
    citizen = founder(tmp_path)
    (path,) = records(tmp_path)
    assert path.name == "founder.republic.jsonl"
    for number in range(1, 4):
        assert ask(citizen, number) == [(number, "done")]
        replayed = replay(path)
        assert (replayed.difference, replayed.entries) == (None, FIRST + number)


def test_the_same_citizen_is_not_recorded_twice(tmp_path: Path) -> None:
    founder(tmp_path)
    with pytest.raises(RecordExists):
        founder(tmp_path)


def test_a_citizen_starts_even_if_it_cannot_be_recorded(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise no new citizens could be started, and the island would never reach its target."""
    (tmp_path / "gone").write_text("in the way")
    citizen = founder(tmp_path / "gone")
    assert ask(citizen, 1) == [(1, "done")]
    (report,) = [record.message for record in caplog.records]
    assert report.startswith("citizen founder is not recorded: ")
    assert str(tmp_path / "gone") in report


@pytest.mark.may_log("this citizen is stopping: MemoryError")
def test_an_entry_that_kills_the_process_is_recorded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    citizen = founder(tmp_path)
    ask(citizen, 1)
    (path,) = records(tmp_path)
    ended: list[bytes] = []

    def end() -> None:
        ended.append(path.read_bytes())

    monkeypatch.setattr("paxos_ray.serving.applied_log.end_process", end)

    def breaks(self: Replica, entry: Entry) -> None:
        raise MemoryError

    monkeypatch.setattr(Replica, "apply", breaks)
    with pytest.raises(MemoryError):
        ask(citizen, 2)
    (left,) = ended
    assert left.count(b'"call":"enqueue"') == FIRST + 2
    assert replay(path).entries == FIRST + 2


@pytest.mark.may_log("this citizen is stopping: MemoryError")
def test_a_process_exits_even_if_its_record_cannot_be_flushed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If memory is short for an entry, it may be short for the record, too. The process must still
    exit, since its state may differ from the others'."""
    monkeypatch.setattr(
        TimeoutClock, "start", lambda self: None
    )  # its thread would raise the error, too
    citizen, ended = founder(tmp_path), []
    ask(citizen, 1)

    def lacks(*_: object) -> None:
        raise MemoryError

    monkeypatch.setattr("paxos_ray.serving.applied_log.end_process", lambda: ended.append(True))
    monkeypatch.setattr(Replica, "apply", lacks)
    # Only its own: the citizens of earlier tests may still run.
    monkeypatch.setattr(citizen.citizen.state.lock._recorder, "flush", lacks)
    with pytest.raises(MemoryError):
        ask(citizen, 2)
    assert ended == [True]


def test_a_citizen_continues_when_writing_its_record_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    citizen = founder(tmp_path)
    ask(citizen, 1)

    def full(self: RecordFile, lines: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(RecordFile, "append", full)
    assert ask(citizen, 2) == [(2, "done")]
    monkeypatch.undo()
    assert ask(citizen, 3) == [(3, "done")]
    (path,) = records(tmp_path)
    assert [r.message for r in caplog.records] == [
        f"stopped recording to {path} because writing failed: [Errno 28] No space left on device"
    ]
    assert replay(path).entries == FIRST + 1, "what is there is whole"


def test_invalid_requests_are_recorded_too(tmp_path: Path) -> None:
    citizen = founder(tmp_path)
    for forged in (b"junk", seal(None), seal({"republic": 1}), seal(Settings())):
        citizen.receive(forged)
    ask(citizen, 1)
    (path,) = records(tmp_path)
    assert replay(path).entries == FIRST + 1
