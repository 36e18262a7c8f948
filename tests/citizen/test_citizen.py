"""A citizen without its actor: invalid messages are rejected and change nothing."""

import pickle
import threading
import time
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import ray

from paxos_ray.citizen.citizen import ABANDONED_AFTER_MS
from paxos_ray.citizen.endpoints import CitizenEndpoints
from paxos_ray.citizen.snapshots import sender
from paxos_ray.citizen.snapshots.chunks import SnapshotWriter
from paxos_ray.citizen.snapshots.sender import FETCH_TIMEOUT_S, MAX_REQUESTS
from paxos_ray.core import Entry, Legislator, Position, government
from paxos_ray.core.log import ENTRY_HEFT, NOTHING
from paxos_ray.core.messages import Denied, Received, Request
from paxos_ray.machines.operations import encode_batch, encode_open
from paxos_ray.machines.replica.event_buffer import FoundEvents
from paxos_ray.machines.replica.log_entries import LogEntry, read_entry
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import decode_replies
from paxos_ray.machines.values.digest import digest
from paxos_ray.serving import applied_log
from paxos_ray.wire.codec import MARK, VERSION, seal, unseal
from paxos_ray.wire.errors import WrongVersion
from paxos_ray.wire.messages import READ, WRITE, EventRequest, LogExtract, RelayedCall, TurnResult
from paxos_ray.wire.reports import Identity, InitialState
from paxos_ray.wire.settings import Limits, Settings, TargetSize
from paxos_ray.wire.signing import NO_SECRET
from tests.citizen.requesting import begin_snapshot, fetch_snapshot, report_of
from tests.support.clocks import time_with
from tests.support.soon import attempts, until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

OWNER = "coordinator"
SOON_S = 60.0


def citizen(id: str, republic: str = "republic", founder: bool = False) -> CitizenEndpoints:
    cookie = republic if founder else f"{id}'s cookie"
    return CitizenEndpoints(Identity(id, republic, cookie, founder), Settings(), TargetSize(1, 3))


def turn(sealed: bytes) -> TurnResult:
    answer = unseal(sealed)
    assert isinstance(answer, TurnResult)
    return answer


def embark(leader: CitizenEndpoints, id: str) -> TurnResult:
    newcomer = government.Citizen(id=id, cookie=f"{id}'s cookie")
    return turn(leader.turn(OWNER, 0, seal([RelayedCall(1, "embark", newcomer)])))


def request_to(newcomer: CitizenEndpoints, id: str = "b") -> tuple[CitizenEndpoints, bytes]:
    """Return a leader that has added the newcomer, and its first request with entries for that
    citizen."""
    leader = citizen("leader", founder=True)
    answer = embark(leader, id)
    while True:
        while answer.bundle is None:
            answer = turn(leader.turn(OWNER, 0))
        ((to, request),) = answer.bundle.envelopes
        assert to == id
        if unseal(request).entries:
            return leader, request
        answer = turn(leader.sent(OWNER, answer.bundle.key, 0, {id: newcomer.receive(request)}))


def state_of(citizen: CitizenEndpoints) -> Any:
    report = report_of(citizen, with_digest=True)
    measured = "memory_bytes", "free_memory_bytes", "state_bytes", "object_bytes"
    return report._replace(role="", **dict.fromkeys(measured))


def test_a_request_gets_a_response() -> None:
    newcomer = citizen("b")
    _, request = request_to(newcomer)
    assert isinstance(unseal(newcomer.receive(request)), Received)
    answer = turn(newcomer.turn(OWNER, 0))
    assert answer.government is not None
    assert answer.donor == "leader"


@pytest.mark.parametrize(
    "forged",
    [
        b"",
        b"junk",
        pickle.dumps(None),
        pickle.dumps("a letter"),
        pickle.dumps({"republic": "republic"}),
        pickle.dumps(Denied("no")),
        b"\x80\x05cnowhere\nnothing\n.",
    ],
)
def test_malformed_requests_are_denied(forged: bytes) -> None:
    leader = citizen("leader", founder=True)
    before = state_of(leader)
    assert isinstance(unseal(leader.receive(forged)), Denied)
    assert state_of(leader) == before


@pytest.mark.parametrize(
    "change",
    [
        {"republic": "another"},
        {"to": "c"},
        {"cookie": "stale"},
        {"cookie": None},
        {"sender": "b"},
        {"entries": "none"},
        {"ballot": (1, "leader")},
        {"top": None},
    ],
)
def test_a_forged_request_is_denied(change: dict[str, Any]) -> None:
    newcomer = citizen("b")
    _, sealed = request_to(newcomer)
    request: Request = unseal(sealed)
    before = state_of(newcomer)
    assert isinstance(unseal(newcomer.receive(seal(replace(request, **change)))), Denied)
    assert state_of(newcomer) == before
    assert isinstance(unseal(newcomer.receive(sealed)), Received)


def test_without_a_request_there_is_no_response() -> None:
    assert citizen("b").receive(None) is None


def test_replies_to_an_unknown_pulse_are_ignored() -> None:
    newcomer = citizen("b")
    leader, request = request_to(newcomer)
    before = state_of(leader)
    forged = {"b": seal("received")}
    turn(leader.sent(OWNER, "no such key", 0, forged))
    assert state_of(leader) == before
    assert isinstance(unseal(newcomer.receive(request)), Received)


def test_a_citizen_that_is_not_the_leader_responds_with_retry() -> None:
    other = citizen("b")
    answer = turn(other.turn(OWNER, 0, seal([RelayedCall(7, WRITE, encode_open(1000))])))
    assert [(result.number, result.status) for result in answer.results] == [(7, "retry")]


def test_a_leader_with_a_full_log_rejects_writes_and_serves_reads() -> None:
    limits = Limits(log_bytes=ENTRY_HEFT + 64 + 1)  # full with the government and one entry
    identity = Identity("leader", "republic", "republic", True)
    leader = CitizenEndpoints(identity, Settings(limits=limits), TargetSize(1, 1))
    embark(leader, "b")  # which keeps the log from being trimmed
    bodies = [RelayedCall(number, WRITE, encode_open(1000)) for number in (1, 2, 3)]
    answer = turn(leader.turn(OWNER, 0, seal([*bodies, RelayedCall(4, READ, seal([]))])))
    statuses = {result.number: result.status for result in answer.results}
    assert statuses == {1: "full", 2: "full", 3: "full", 4: "done"}
    before = state_of(leader)
    again = turn(leader.turn(OWNER, 0, seal(bodies)))
    assert {result.status for result in again.results} == {"full"}
    assert "log" in str(again.results[0].value)
    assert state_of(leader) == before


def test_it_wants_its_next_turn_immediately_while_it_hurries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    leader = citizen("a", founder=True)
    assert not turn(leader.turn(OWNER, 0)).urgent
    monkeypatch.setattr(Legislator, "hurries", True)
    assert turn(leader.turn(OWNER, 0)).urgent


def test_extracts_of_the_log_contain_the_applied_entries() -> None:
    leader = citizen("leader", founder=True)
    calls = [RelayedCall(1, WRITE, encode_open(1000)), RelayedCall(2, WRITE, b"junk")]
    turn(leader.turn(OWNER, 0, seal(calls)))
    extract = LogExtract(*unseal(leader.extract(NOTHING, 10, 1 << 20)))
    entries = [read_entry(*record) for record in extract.records]
    assert [str(entry.position) for entry in entries] == ["1/0", "1/1", "1/2", "1/3"]
    assert (extract.verdict, extract.top) == ("held", entries[-1].position)
    assert entries[0].government is not None
    assert entries[1] == LogEntry(
        entries[1].position, entries[1].stamp_ms
    )  # raises the feature level
    assert (entries[2].session, entries[3].raw) == (entries[2].position, b"junk")
    assert LogExtract(*unseal(citizen("b").extract(NOTHING, 10, 9_999))).verdict == "absent"


def test_the_log_is_readable_from_an_installed_snapshot_on() -> None:
    newcomer = citizen("b")
    leader, request = request_to(newcomer)
    newcomer.receive(request)
    turn(newcomer.restore(OWNER, 0, fetched(leader, begin_snapshot(leader))))
    await_loaded(newcomer)
    for position in (NOTHING, report_of(newcomer).applied):
        extract = LogExtract(*unseal(newcomer.extract(position, 10, 1 << 20)))
        whole = LogExtract(*unseal(leader.extract(extract.earliest, 10, 1 << 20)))
        assert extract.verdict == ("gone" if position < extract.earliest else "held")
        assert whole.verdict == "held"


def test_results_go_to_the_coordinator_that_asked() -> None:
    leader = citizen("leader", founder=True)
    calls = seal([RelayedCall(1, WRITE, encode_open(1000))])
    with leader.citizen.state.lock:  # as in a turn that ends before the write is committed
        leader.citizen._input("one", calls)
    assert turn(leader.turn("another", 0)).results == ()
    assert [result.status for result in turn(leader.turn("one", 0)).results] == ["done"]


def test_a_pulse_that_a_dead_coordinator_has_taken_goes_to_its_deputy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    newcomer, leader, now = citizen("b"), citizen("leader", founder=True), 1 << 50
    monkeypatch.setattr(leader.citizen.state.clock, "now", lambda: now)
    taken = embark(leader, "b").bundle
    assert taken is not None
    now += ABANDONED_AFTER_MS - 1
    assert turn(leader.turn("deputy", 0)).bundle is None, "the coordinator may be at work"
    now += 1
    assert turn(leader.turn(OWNER, 0)).bundle is None, "it has the pulse already"
    assert turn(leader.turn("deputy", 0, None, False)).bundle is None, "it relays none"
    assert turn(leader.turn("deputy", 0)).bundle == taken
    assert turn(leader.turn("deputy", 0)).bundle is None
    replies = {to: newcomer.receive(request) for to, request in taken.envelopes}
    leader.sent("deputy", taken.key, 0, replies)
    following = turn(leader.turn("deputy", 0)).bundle
    assert following is not None and following.key != taken.key, "the replies have counted"


def test_an_invalid_snapshot_is_not_installed() -> None:
    newcomer = citizen("b")
    _, request = request_to(newcomer)
    newcomer.receive(request)
    turn(newcomer.restore(OWNER, 0, [ray.put(b"junk")]))
    await_loaded(newcomer)
    assert turn(newcomer.turn(OWNER, 0)).donor == "leader"
    assert newcomer.loading().failures == 1


def test_the_latest_target_size_is_remembered() -> None:
    b = citizen("b")
    assert b.introduce(TargetSize(3, 7)).target == TargetSize(3, 7)
    assert b.introduce(TargetSize(2, 5)).target == TargetSize(3, 7)


def fetched(donor: CitizenEndpoints, number: int) -> Any:
    while not isinstance(snapshot := fetch_snapshot(donor, number), list):
        pass
    return snapshot


def await_loaded(newcomer: CitizenEndpoints) -> None:
    """Wait until the newcomer has installed its snapshot, or has given up."""
    until(lambda: not newcomer.loading().doing)


def test_a_leader_provides_several_snapshots_concurrently() -> None:
    leader = citizen("leader", founder=True)
    numbers = [begin_snapshot(leader) for _ in range(MAX_REQUESTS)]
    for number in numbers:
        assert fetched(leader, number)
        with pytest.raises(LookupError):
            fetch_snapshot(leader, number)


def leader_of(newcomer: CitizenEndpoints, id: str = "b") -> CitizenEndpoints:
    """Return a leader that has added the newcomer, which has received that change."""
    leader, request = request_to(newcomer, id)
    answer = turn(leader.sent(OWNER, "none", 0, {}))
    while answer.bundle is None:
        answer = turn(leader.turn(OWNER, 0))
    newcomer.receive(request)
    return leader


def carry(leader: CitizenEndpoints, newcomer: CitizenEndpoints, id: str = "b") -> None:
    """Deliver the leader's messages to the newcomer until there are no more."""
    answer = turn(leader.turn(OWNER, 0))
    while answer.bundle is not None:
        replies = {to: newcomer.receive(request) for to, request in answer.bundle.envelopes}
        answer = turn(leader.sent(OWNER, answer.bundle.key, 0, replies))


def test_a_citizen_responds_while_it_installs_a_large_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise it would be considered dead during a long installation."""
    may_end, restore = threading.Event(), Replica.restore

    def slowly(replica: Replica, snapshot: Any) -> None:
        assert may_end.wait(SOON_S)
        restore(replica, snapshot)

    monkeypatch.setattr(Replica, "restore", slowly)
    newcomer = citizen("b")
    leader = leader_of(newcomer)
    with ThreadPoolExecutor() as threads:
        try:
            references = fetched(leader, begin_snapshot(leader))
            restoring = threads.submit(newcomer.restore, OWNER, 0, references)
            assert turn(restoring.result(SOON_S)).donor is None, "it is being given the state"
            assert newcomer.loading().doing
            turn(
                leader.turn(
                    OWNER, 0, seal([RelayedCall(n, WRITE, encode_open(n)) for n in range(1, 9)])
                )
            )
            threads.submit(carry, leader, newcomer).result(SOON_S)
        finally:
            may_end.set()
    await_loaded(newcomer)
    assert newcomer.loading().failures == 0
    while report_of(newcomer).applied != report_of(leader).applied:
        carry(leader, newcomer)
    assert state_of(newcomer).digest == state_of(leader).digest


def test_requests_soon_after_each_other_share_a_snapshot() -> None:
    """The second request also gets the entries that were written since the first."""
    newcomer = citizen("b")
    leader = leader_of(newcomer)
    first = begin_snapshot(leader)
    turn(leader.turn(OWNER, 0, seal([RelayedCall(1, WRITE, encode_open(1000))])))
    carry(leader, newcomer)
    second = begin_snapshot(leader)
    references = [fetched(leader, number) for number in (first, second)]
    assert ray.get(references[0][:-1]) == ray.get(references[1][:-1]), "with the same random id"
    turn(newcomer.restore(OWNER, 0, references[1]))
    await_loaded(newcomer)
    assert report_of(newcomer).applied == report_of(leader).applied


def test_a_snapshot_is_not_shared_if_later_entries_are_gone() -> None:
    leader = citizen("leader", founder=True)
    first = begin_snapshot(leader)
    leader.citizen.state.applied_log.tail.restart(Position(9, 9))
    second = begin_snapshot(leader)
    assert fetched(leader, first), "the first request needs no later entries"
    with pytest.raises(LookupError):
        fetched(leader, second)
    assert fetched(leader, begin_snapshot(leader))


def test_a_snapshot_that_nobody_fetches_is_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    """The citizen that requested it may have died."""
    leader = citizen("leader", founder=True)
    number = begin_snapshot(leader)
    while leader.citizen.snapshots.sender._requests[number].references is None:
        pass
    later = time.monotonic() + FETCH_TIMEOUT_S + 1
    turn(leader.turn(OWNER, 0))
    assert leader.citizen.snapshots.sender._requests, "it is not yet too late"
    monkeypatch.setattr(sender, "time", time_with(monotonic=lambda: later))
    leader.citizen._ticked_at -= 1  # a turn in the same millisecond would do nothing
    turn(leader.turn(OWNER, 0))
    with pytest.raises(LookupError):
        fetch_snapshot(leader, number)


def test_a_citizen_continues_while_it_computes_a_digest(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Digests are computed in the background, so that pulses are not delayed."""
    begun, may_end = tmp_path / "begun", tmp_path / "may end"

    def digesting(_: object) -> Generator[None, None, dict[str, str]]:
        begun.touch()
        while not may_end.exists():
            time.sleep(0.01)
            yield
        return {"": "made"}

    monkeypatch.setattr(Replica, "digesting", digesting)
    leader = citizen("leader", founder=True)
    with ThreadPoolExecutor() as threads:
        try:
            reporting = threads.submit(report_of, leader, with_digest=True)
            until(begun.exists)
            turn(threads.submit(leader.turn, OWNER, 0).result(SOON_S))
            assert report_of(leader).digest is None
        finally:
            may_end.touch()
        assert reporting.result(SOON_S).digest == digest({"": "made"})


def pieces_of(replica: Replica) -> list[Any]:
    writer = SnapshotWriter(NO_SECRET)
    writer.write(seal(replica.snapshot()))
    writer.finish()
    return writer.followed_by(())


def test_after_a_recovery_a_watch_learns_that_earlier_events_are_gone() -> None:
    """A recovered citizen has the state, but not the events that led to it. Even a watch at its
    last entry ends, since its reader may have seen later entries by other calls."""
    replica, entries = Replica(), []

    def append(body: bytes) -> Position:
        last = entries[-1].position if entries else NOTHING
        entries.append(Entry(Position(1, len(entries) + 1), last, 0, body))
        replica.apply(entries[-1])
        return entries[-1].position

    session = append(encode_open(10**6))
    positions = [
        append(encode_batch(session, n, n - 1, [("m", "map.put", (f"k{n}", n))])) for n in (1, 2, 3)
    ]
    initial = InitialState(pieces_of(replica), (), 1_000_000)
    identity = Identity("h", "rome+1-x", "rome+1-x", True)
    founder = CitizenEndpoints(identity, Settings(), TargetSize(2, 1), initial)
    for after in (positions[0], positions[-1]):
        requests = seal([tuple(EventRequest(after, "m", None, 10**6))])
        (found,) = [FoundEvents(*each) for each in unseal(founder.watch("w", requests, 0.0))]
        assert found.verdict == "gone"
    extract = LogExtract(*unseal(founder.extract(positions[0], 10, 10**6)))
    assert extract.verdict == "gone", "a log stream learns the same"


def test_a_recovery_from_a_shared_snapshot_is_complete() -> None:
    donor = citizen("donor", founder=True)

    def snapshot() -> list[Any]:
        number = begin_snapshot(donor)
        for _ in attempts():
            if isinstance(references := fetch_snapshot(donor, number), list):
                break
        return references

    turn(donor.turn(OWNER, 0, seal([RelayedCall(1, WRITE, encode_open(10**6))])))
    session = report_of(donor).applied
    for count in range(3):
        snapshot()  # as for a newcomer; later requests share this snapshot
        body = encode_batch(session, count + 1, count, [("c", "increment", (1,))])
        turn(donor.turn(OWNER, 0, seal([RelayedCall(2 + count, WRITE, body)])))
    upto = report_of(donor).applied
    identity = Identity("h", "republic+1-x", "republic+1-x", True)
    founder = CitizenEndpoints(
        identity, Settings(), TargetSize(2, 1), InitialState(snapshot(), (), 1_000_000, upto)
    )
    answer = turn(founder.turn(OWNER, 0, seal([RelayedCall(1, READ, seal([("c", "value", ())]))])))
    (result,) = answer.results
    assert isinstance(result.value, bytes)
    assert decode_replies(unseal(result.value).replies)[0].value == 3


def test_a_recovery_from_an_incomplete_snapshot_is_rejected() -> None:
    replica = Replica()
    replica.apply(Entry(Position(1, 1), NOTHING, 0, encode_open(10**6)))
    initial = InitialState(pieces_of(replica), (), 1_000_000, Position(1, 2))
    identity = Identity("h", "rome+1-x", "rome+1-x", True)
    with pytest.raises(LookupError, match="end at 1/1, not at 1/2"):
        CitizenEndpoints(identity, Settings(), TargetSize(2, 1), initial)


@pytest.mark.may_log("a read could not be answered")
def test_an_invalid_read_does_not_affect_others() -> None:
    leader = citizen("leader", founder=True)
    good = seal([("count", "counter.value", ())])
    ahead = MARK + bytes([VERSION + 2]) + pickle.dumps([], protocol=5)
    bad = (ahead, seal([("count",)]), seal(7), b"junk")
    calls = [
        RelayedCall(1, READ, good),
        *(RelayedCall(2 + n, READ, each) for n, each in enumerate(bad)),
    ]
    answer = turn(leader.turn(OWNER, 0, seal([*calls, RelayedCall(9, READ, good)])))
    results = {result.number: result for result in answer.results}
    statuses = [results[number].status for number in sorted(results)]
    assert statuses == ["done", *["refused"] * len(bad), "done"]
    assert isinstance(results[2].value, WrongVersion)


@pytest.mark.may_log("this citizen is stopping: MemoryError")
def test_a_process_that_has_applied_half_an_entry_exits(monkeypatch: pytest.MonkeyPatch) -> None:
    ended: list[bool] = []
    monkeypatch.setattr(applied_log, "end_process", lambda: ended.append(True))
    leader = citizen("leader", founder=True)
    (result,) = turn(
        leader.turn(OWNER, 0, seal([RelayedCall(1, WRITE, encode_open(10**6))]))
    ).results
    session = unseal(result.value)[0]

    def apply(*_: Any) -> Any:
        raise MemoryError

    monkeypatch.setattr("paxos_ray.machines.standard.counter.Counter.apply", apply)
    body = encode_batch(session, 1, 0, [("m", "map.put", ("k", 1)), ("count", "increment", (1,))])
    with pytest.raises(MemoryError):
        leader.turn(OWNER, 0, seal([RelayedCall(2, WRITE, body)]))
    assert ended == [True]
