"""Reads at the leader: short responses immediately, long ones in the background, with a size
limit."""

import threading
from typing import Any

import pytest

from paxos_ray import Position, TooLarge
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.operations import encode_batch, encode_open
from paxos_ray.machines.replica import long_answers, long_queries
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import decode_replies
from paxos_ray.serving import reads as answers
from paxos_ray.serving.reads import LeaderReads, ReplicaAccess
from paxos_ray.wire import messages
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.messages import READ, CallResult, ClientAnswer, RelayedCall
from tests.support.soon import until

SESSION = Position(1, 1)
ALL: Any = ("m", "map.range", ())
COUNT: Any = ("m", "map.count", ())


class Leader:
    """The parts of a citizen that `LeaderReads` needs. Its map has ten entries."""

    def __init__(self, most: int = 1 << 20) -> None:
        self.lock = threading.Lock()
        self.stateful = True
        self.results: dict[str, list[CallResult]] = {}
        self.replica = Replica()
        self.replica.apply(Entry(SESSION, NOTHING, 0, encode_open(1_000_000)))
        self.write(*(("m", "map.put", (f"key {number}", number)) for number in range(10)))
        state = ReplicaAccess(self.lock, lambda: self.replica, lambda: self.stateful, most)
        self.answers = LeaderReads(state, self.results)

    def write(self, *operations: Any) -> None:
        before = self.replica.applied
        first = 1 if before == SESSION else 9 + before.entry
        body = encode_batch(SESSION, first, 0, operations)
        self.replica.apply(Entry(Position(1, before.entry + 1), before, 0, body))

    def read(self, *queries: Any, number: int = 7) -> CallResult:
        with self.lock:
            return self.answers.read(RelayedCall(number, READ, seal(list(queries))), "owner")

    def later(self) -> CallResult:
        until(lambda: self.results.get("owner"))
        return self.results["owner"].pop(0)


def values(result: CallResult) -> list[Any]:
    assert result.status == messages.DONE
    assert isinstance(result.value, bytes)
    answer: ClientAnswer = unseal(result.value)
    return [value_of(reply) for reply in decode_replies(answer.replies)]


@pytest.fixture(autouse=True)
def _small(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_answers, "PIECE", 4)
    monkeypatch.setattr(long_queries, "PIECE", 4)


def test_short_reads_are_served_immediately() -> None:
    leader = Leader()
    assert values(leader.read(COUNT, ("m", "map.get", ("key 3",)))) == [10, 3]


def test_long_reads_return_the_state_at_the_time_of_the_call() -> None:
    leader = Leader()
    with leader.lock:
        call = RelayedCall(7, READ, seal([COUNT, ALL]))
        assert leader.answers.read(call, "owner").status == messages.WAITS
        leader.write(("m", "map.put", ("key 3", "changed")))
        asked_of = leader.replica.applied.entry - 1
    result = leader.later()
    count, (items, cursor) = values(result)
    assert (count, cursor) == (10, None)
    assert items == [(f"key {number}", number, number + 1) for number in range(10)]
    assert isinstance(result.value, bytes)
    assert (result.number, unseal(result.value).position) == (7, Position(1, asked_of))


def test_a_response_that_is_too_large_is_rejected_and_others_are_sent() -> None:
    leader = Leader(most=50)
    assert leader.read(ALL).status == messages.WAITS
    with pytest.raises(TooLarge, match="more than 50 bytes"):
        values(leader.later())
    assert leader.read(COUNT, number=8).status == messages.DONE


def test_several_slow_queries_do_not_block_other_work(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(answers, "TIME_SLICE_S", -1.0)  # one at a time
    leader = Leader()
    with leader.lock:
        assert (
            leader.answers.read(RelayedCall(7, READ, seal([COUNT] * 3)), "owner").status
            == messages.WAITS
        )
        leader.write(("m", "map.delete", ("key 3",)))
    assert values(leader.later()) == [10, 9, 9]


def test_a_long_value_is_encoded_in_the_background(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(answers, "BACKGROUND_BYTES", 500)
    leader = Leader(most=50)
    leader.write(("m", "map.put", ("large", ["x"] * 100)))
    assert leader.read(("m", "map.get", ("large",))).status == messages.WAITS
    assert values(leader.later()) == [["x"] * 100], "a single value is never too large"


def test_a_citizen_that_has_lost_its_state_responds_with_retry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(answers, "TIME_SLICE_S", -1.0)
    leader = Leader()
    with leader.lock:
        leader.answers.read(RelayedCall(7, READ, seal([COUNT, COUNT])), "owner")
        leader.stateful = False
    assert leader.later().status == messages.RETRY


@pytest.mark.may_log("a read could not be answered: TypeError")
def test_an_invalid_read_is_rejected_and_later_ones_are_served(
    caplog: pytest.LogCaptureFixture,
) -> None:
    leader = Leader()
    assert leader.read("junk").status == messages.REFUSED
    assert "a read could not be answered" in caplog.text
    assert values(leader.read(COUNT)) == [10]
