"""A stored citizen that is sent a log with a gap reads the missing entries from a donor. The
citizens have no actors."""

import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.citizen import catch_up, persistence
from paxos_ray.citizen.catch_up import CATCHING_UP, MAX_ATTEMPTS
from paxos_ray.citizen.endpoints import CitizenEndpoints
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.core import government
from paxos_ray.core.messages import Behind, Received
from paxos_ray.machines.operations import encode_open
from paxos_ray.storage.kept_log import BATCH_BYTES, KeptLog
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.messages import EMBARK, WRITE, RelayedCall
from paxos_ray.wire.reports import Identity
from paxos_ray.wire.requests import ReadKeptLog
from paxos_ray.wire.settings import Settings, TargetSize
from tests.citizen.requesting import begin_snapshot, fetch_snapshot, report_of
from tests.support.clocks import time_with
from tests.support.soon import attempts, until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

OWNER = "coordinator"


class Pair:
    """The leader `a`, and `b`, which has the state but is missing ten batches of entries. `gap` is
    a request to it with only the last one. `before_read` is called before each call of a donor."""

    def __init__(self, folder: Path) -> None:
        settings = Settings(storage=str(folder), storage_sync=False, timeout_ms=10**7)
        self._options = settings, TargetSize(1, 2)
        self._identity = Identity("b", "republic", "b's cookie", founder=False)
        self.a = CitizenEndpoints(Identity("a", "republic", "republic", True), *self._options)
        self.b = CitizenEndpoints(self._identity, *self._options)
        self.before_read: Callable[[], object] = lambda: None
        request = self._add_b()
        for _ in range(10):
            self.write(encode_open(10**7), bytes(BATCH_BYTES))
        legislator = self.a.citizen.state.legislator
        last, start = legislator.log.last, legislator.government
        self.gap = replace(request, top=last.position, entries=(last,), start=start, written=None)

    def _add_b(self) -> Any:
        newcomer = government.Citizen(id="b", cookie="b's cookie")
        self.a.turn(OWNER, 0, seal([RelayedCall(1, EMBARK, newcomer)]), False)
        for _ in attempts():
            if bundle := unseal(self.a.turn(OWNER, 0)).bundle:
                ((_, request),) = bundle.envelopes
                reply = self.b.receive(request)
                self.a.sent(OWNER, bundle.key, 0, {"b": reply})
                if isinstance(unseal(reply), Received):
                    break
        number = begin_snapshot(self.a)
        self.b.restore(
            OWNER,
            0,
            until(lambda: isinstance(pieces := fetch_snapshot(self.a, number), list) and pieces),
        )
        until(lambda: self.b.testify(None).stateful)
        return unseal(request)

    def write(self, *bodies: bytes) -> None:
        self.a.turn(OWNER, 0, seal([RelayedCall(1, WRITE, body) for body in bodies]), False)

    def read(self, request: ReadKeptLog) -> Any:
        self.before_read()
        return SimpleNamespace(wait=lambda _: self.a._requests.answer(request))

    def send_gap(self) -> Any:
        """Returns the reply once the attempt started by the request has finished."""
        reply = unseal(self.b.receive(seal(self.gap)))
        until(lambda: self.b.citizen.catch_up.progress is None)
        return reply

    def restart_b(self) -> None:
        disk = self.b.citizen.persistence.disk
        # Never released: the disk's thread would find the file closed, and end the process.
        disk._file_lock.acquire()
        disk.file.close()
        disk.kept_log.clear()
        self.b = CitizenEndpoints(self._identity._replace(returns=True), *self._options)

    def agree(self) -> bool:
        a, b = report_of(self.a, with_digest=True), report_of(self.b, with_digest=True)
        return (a.applied, a.digest) == (b.applied, b.digest)


@pytest.fixture
def pair(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Pair:
    monkeypatch.setattr(persistence.Disk, "is_due", False)
    monkeypatch.setattr(KeptLog, "set_limit", lambda kept, _: setattr(kept, "limit", 1 << 30))
    pair = Pair(tmp_path)
    donor = SimpleNamespace(request=pair.read)
    monkeypatch.setattr("paxos_ray.transport.ray_calls.named", lambda *_: None)
    monkeypatch.setattr("paxos_ray.transport.peer.Peer", lambda *_: donor)
    return pair


def fail() -> None:
    raise CallFailed("its kept log cannot be read")


def test_it_keeps_its_state_and_reports_its_progress(pair: Pair) -> None:
    reports = []
    pair.before_read = lambda: reports.append(report_of(pair.b).catch_up)
    assert pair.send_gap() == CATCHING_UP
    assert pair.agree()
    assert isinstance(pair.send_gap(), Received)
    read = [read_bytes for _, read_bytes in reports]
    assert len(read) >= 10 and read == sorted({*read})
    assert reports[-1][0].startswith("catches up from the log: 2 MB")


def test_it_holds_only_a_batch_in_memory(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    legislator, weights = pair.a.citizen.state.legislator, []
    monkeypatch.setattr(legislator._state, "minimum", legislator.top)
    monkeypatch.setattr(legislator._state, "trim", lambda _: None)
    pair.before_read = lambda: weights.append(report_of(pair.b).log_weight)
    pair.send_gap()
    assert pair.agree() and max(weights) < 3 * BATCH_BYTES


def test_a_restart_loses_no_progress(pair: Pair) -> None:
    reads = iter(range(9))
    pair.before_read = lambda: next(reads)
    pair.send_gap()
    halfway = report_of(pair.b).applied
    assert not pair.agree()
    pair.restart_b()
    assert report_of(pair.b).applied == halfway
    pair.before_read = lambda: None
    pair.send_gap()
    assert pair.agree()


def test_it_gives_up_its_state_if_no_donor_has_the_entries(pair: Pair) -> None:
    pair.before_read = fail
    assert [pair.send_gap() for _ in range(MAX_ATTEMPTS)] == [CATCHING_UP] * MAX_ATTEMPTS
    assert pair.b.testify(None).stateful
    assert isinstance(pair.send_gap(), Received)
    assert unseal(pair.b.turn(OWNER, 0)).donor == "a"


def test_a_small_state_is_abandoned_immediately(pair: Pair) -> None:
    pair.b.citizen.persistence.disk.kept_log.limit = 0
    assert isinstance(pair.send_gap(), Received)
    assert not pair.b.testify(None).stateful
    assert report_of(pair.b).catch_up == ("waits for a snapshot of the state", 0)


def test_a_reply_with_a_gap_counts_as_lost(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """A citizen that had a seat in the majority runs for election when it returns."""
    citizen, gap, taken = pair.b.citizen, pair.gap, []
    monkeypatch.setattr(citizen._pulses, "pop", lambda _: "a pulse")
    monkeypatch.setattr(citizen.state.legislator, "sent", lambda *given: taken.append(given[-1]))
    pair.b.sent(OWNER, "key", 0, {"a": seal(Behind(gap.top, gap.entries, gap.start, gap.top))})
    assert taken == [{}]
    until(pair.agree)


def test_a_citizen_that_retires_stops_reading(pair: Pair) -> None:
    holdings = []
    pair.before_read = lambda: holdings.append(pair.b.testify("republic"))
    pair.send_gap()
    assert [each.top for each in holdings] == [report_of(pair.b).top]


def test_it_stops_reading_while_entries_wait_for_a_checkpoint(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    stored, unapplied = pair.b.citizen.persistence, []

    def before_read() -> None:
        report = report_of(pair.b)
        unapplied.append(report.top != report.applied)
        stored._is_checkpointing = True

    def end_checkpoint(_: float) -> None:
        stored._is_checkpointing = False
        pair.b.turn(OWNER, 0)

    monkeypatch.setattr(stored._changed_rows, "are_too_many", lambda _: True)
    monkeypatch.setattr(catch_up, "time", time_with(sleep=end_checkpoint))
    pair.before_read = before_read
    pair.send_gap()
    assert len(unapplied) >= 10 and not any(unapplied)


def test_a_citizen_that_copies_rows_trims_its_log_in_memory_and_on_disk(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = pair.b.citizen.persistence.disk.file
    drop_entries = file.drop_entries
    # Slowed, so that the wait below sees each moment between two deletions.
    monkeypatch.setattr(file, "drop_entries", lambda: time.sleep(0.05) or drop_entries())
    pair.b.citizen.persistence.disk.kept_log.limit = 0
    first = pair.gap.entries[0]
    pair.send_gap()
    for _ in range(10):
        pair.write(bytes(BATCH_BYTES))
    entries = tuple(pair.a.citizen.state.legislator.log.after(first.position))
    top = entries[-1].position
    pair.b.receive(seal(replace(pair.gap, top=top, minimum=top, entries=entries, start=None)))
    assert report_of(pair.b).entries > 10
    pair.b.citizen.snapshots.installer._release_log()
    assert report_of(pair.b).entries == 1
    until(lambda: not pair.b.citizen.persistence.disk._has_garbage)
    pair.restart_b()
    report = report_of(pair.b)
    assert (report.entries, report.top, pair.b.testify(None).stateful) == (1, top, False)
