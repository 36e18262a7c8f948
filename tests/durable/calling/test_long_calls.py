"""What a caller sends while a call waits for long: probes, placeholders, kept calls and notes."""

import pickle

import pytest

from paxos_ray.durable.calling.pending_calls import kept_calls
from paxos_ray.durable.data.protocol import (
    BARRIER,
    CANCEL_TURN,
    FIND_RUNS,
    NOTE,
    PROBE,
    RECEIPT,
    Keyed,
    Origin,
    Placeholder,
    SlotCalls,
    WireCall,
)
from paxos_ray.machines.actors.runs.values import PLACEHOLDER
from paxos_ray.machines.actors.schema.receipts import Receipt
from paxos_ray.machines.standard.backlog import MAX_WAITING_BYTES, BacklogCounts
from paxos_ray.wire.errors import OutcomeUnknown
from tests.durable.calling.rig import FAR, KEY, NEIGHBOUR, SLOT, WEIGHT, Rig


@pytest.fixture
def rig():
    return Rig()


def probe(rig):
    """Let a message wait until the hosts are asked whether it may pass."""
    rig.connect()
    rig.flush(0.026)
    (sent,) = rig.flush(0.051)
    return sent


def begin_pass(rig):
    """Returns the request with the barrier."""
    rig.answer_probe(probe(rig))
    (sent,) = rig.flush()
    return sent


def posted(rig, error=None):
    """Acknowledge the writes of placeholders and kept calls, and return these."""
    messages = []
    while "deliver" in rig.questions:
        asked = rig.answer("deliver", 1, error)
        key, method, payload, delay_ms, size = asked.arguments
        assert (key, method, delay_ms, size, asked.size) == (KEY, BARRIER, 0, len(payload), size)
        messages.append(Placeholder.unpack(payload))
    return messages


def test_a_message_waits_a_moment_before_the_hosts_are_asked(rig):
    rig.call()
    rig.message()
    rig.connect(far="h2")
    assert rig.flush(0.026) + rig.flush(0.023) + rig.flush(0.001) == []
    near, far = rig.flush(0.026)
    assert near.request.parts == far.request.parts == [SlotCalls(PROBE, 0, 0, [])]
    rig.answer_probe(near)
    assert rig.flush(0.99) == []
    assert "backlog" not in rig.questions
    assert [(each.host, each.is_probe) for each in rig.flush(0.03)] == [("h2", True)]
    rig.answer_probe(far)
    rig.flush()
    assert "backlog" in rig.questions


def test_a_message_passes_after_the_kept_calls_and_their_placeholder(rig):
    keyed, origin = Keyed("key", 1, b"digest"), Origin("other", "sx", "turn")
    rig.call(keyed=keyed, origin=origin)
    rig.call(NEIGHBOUR)
    rig.call()
    rig.message()
    sent = begin_pass(rig)
    assert sent.part.calls == [WireCall(4, KEY, BARRIER, b"", 0, None, None)]
    assert (rig.weight, rig.count) == (4 * WEIGHT, 5)
    rig.respond(sent, 3)
    rig.flush(0.03)
    rig.tell_backlog()
    assert rig.questions.count("deliver") == 2
    assert not {"post", "backlog"} & {*rig.questions}
    kept = WireCall(1, KEY, "add", b"arguments", 0, keyed, origin)
    assert posted(rig) == [Placeholder("caller 1", 1, kept), Placeholder("caller 1", 4)]
    rig.answer("post", 3)
    rig.call(is_concurrent=True)
    rig.respond(*rig.flush(), 1, 2, 4, 5)
    assert rig.is_at_rest


def test_a_call_is_kept_once_and_the_next_message_passes_immediately(rig):
    rig.call()
    rig.message()
    rig.call()
    rig.message()
    begin_pass(rig)
    rig.tell_backlog()
    posted(rig)
    rig.answer("post", 3)
    assert [each.numbers for each in rig.flush()] == [[3, 4]]
    rig.tell_backlog()
    assert [each.last for each in posted(rig)] == [3, 4]
    rig.answer("post", 6)
    rig.call()
    rig.message()
    rig.flush(0.03)
    assert "backlog" not in rig.questions, "nothing had waited for this call"


@pytest.mark.parametrize("failing", ["backlog", "deliver"])
def test_a_failed_placeholder_is_repeated_after_a_pause(rig, failing):
    rig.call()
    rig.message()
    begin_pass(rig)
    error = OutcomeUnknown("lost")
    if failing == "backlog":
        rig.answer("backlog", error=error)
    else:
        rig.tell_backlog()
        posted(rig, error)
    rig.flush(1.04)
    assert not {"post", "backlog", "deliver"} & {*rig.questions}
    rig.flush(0.03)
    rig.tell_backlog()
    assert [each.last for each in posted(rig)] == [1, 2]


def test_no_placeholder_is_posted_for_calls_that_completed_meanwhile(rig):
    rig.call()
    rig.message()
    rig.respond(begin_pass(rig), 1)
    rig.tell_backlog()
    assert rig.questions == ["post"]


def test_a_call_that_completes_during_its_placeholder_counts_once(rig):
    rig.call()
    rig.call()
    rig.message()
    sent = begin_pass(rig)
    rig.tell_backlog()
    rig.respond(sent, 1)
    posted(rig)
    rig.answer("post", 4)
    rig.call(is_concurrent=True)
    rig.respond(*rig.flush(), 2, 3, 4)
    assert rig.is_at_rest


def test_a_barrier_of_the_program_needs_no_second_one(rig):
    rig.call(method=BARRIER)
    rig.message()
    rig.answer_probe(probe(rig))
    assert rig.flush() == []
    rig.tell_backlog()
    assert posted(rig) == [Placeholder("caller 1", 1)]


@pytest.mark.parametrize("reason", ["stops", "repeats", "old host"])
def test_some_calls_are_not_passed(rig, reason):
    rig.call()
    call = rig.call(method=CANCEL_TURN if reason == "stops" else "add")
    call.response.may_repeat = list if reason == "repeats" else None
    rig.message()
    rig.answer_probe(probe(rig), is_known=reason != "old host")
    assert rig.flush(2) == []
    assert rig.questions == ["routes"]


def test_a_call_that_waits_for_a_message_needs_no_placeholder(rig):
    rig.call(FAR)
    rig.message()
    rig.call()
    rig.connect()
    assert rig.flush(0.06) + rig.flush(0.06) == []


def test_each_message_gets_its_own_time_to_wait(rig):
    rig.call()
    rig.message()
    rig.call()
    rig.message()
    (sent,) = rig.connect()
    rig.flush(0.04)
    rig.respond(sent, 1)
    rig.answer("post", 1)
    assert [each.is_probe for each in rig.flush(0.04)] == [False]


def wire(number, payload=b""):
    return WireCall(number, KEY, "add", payload, 0, None, None)


@pytest.mark.parametrize("limit", ["waiting", "dead", "bytes"])
def test_kept_calls_fill_at_most_half_of_each_limit(limit):
    def keep(*calls):
        return kept_calls("group", "caller", calls, backlog)

    size = len(Placeholder("caller", 1, wire(1)).pack())
    backlog = BacklogCounts(waiting=0, dead=0, bytes=0, max_waiting=100)
    backlog[limit] = MAX_WAITING_BYTES // 2 - 2 * size if limit == "bytes" else 48
    assert keep(wire(1), wire(2), wire(3)) == {}
    assert list(keep(wire(1), wire(2), wire(3, PLACEHOLDER))) == [1, 2]
    assert keep(wire(4)) == {}


# -- notes ------------------------------------------------------------------------------------


def lag(rig, waiting, answered):
    """Let later calls complete while the first ones wait. Returns the requests for notes."""
    for number in range(waiting + answered):
        rig.call(KEY if number < waiting else NEIGHBOUR)
    rig.respond(*rig.connect(), *range(waiting + 1, waiting + answered + 1))
    rig.flush(0.21)
    assert rig.flush(0.19) == []
    return rig.flush(0.02)


@pytest.mark.parametrize(
    ("waiting", "answered", "is_worth"), [(1, 0, False), (7, 1, True), (8, 1, False), (8, 2, True)]
)
def test_a_receipt_has_to_be_worth_its_size(rig, waiting, answered, is_worth):
    assert [each.is_probe for each in lag(rig, waiting, answered)] == [True] * is_worth


@pytest.fixture
def receipt(rig):
    rig.answer_probe(*lag(rig, 1, 3))
    (sent,) = rig.flush(0.21)
    return sent


def note(last, *unanswered):
    return WireCall(NOTE, "", RECEIPT, Receipt(last, unanswered).pack(), 0, None, None)


def test_a_receipt_is_sent_once_for_the_same_replies(rig, receipt):
    assert receipt.request.parts == [SlotCalls(SLOT, 0, 0, [note(4, 1)])]
    assert rig.flush(0.21) == []
    rig.call(NEIGHBOUR)
    (sent,) = rig.flush()
    assert sent.numbers == [5]
    rig.respond(sent, 5)
    assert [each.part.calls for each in rig.flush(0.21)] == [[note(5, 1)]]


def test_a_host_that_does_not_know_receipts_gets_none(rig):
    rig.answer_probe(*lag(rig, 1, 3), is_known=False)
    assert rig.flush(0.21) == []


@pytest.mark.parametrize("is_known", [True, False])
def test_a_new_host_gets_the_receipt_and_gaps_only_if_it_needs_them(rig, receipt, is_known):
    rig.route("h2")
    (sent,) = rig.flush()
    assert (sent.part.calls[0], sent.numbers) == (note(4, 1), [NOTE, 1])
    (sent,) = rig.flush(0.21)
    rig.answer_probe(sent, is_known)
    assert [each.numbers for each in rig.flush()] == ([] if is_known else [[1, 2, 3, 4]])


def test_a_crowded_client_parks_the_calls_that_wait_for_runs(rig):
    rig.is_crowded = True
    waiting, _, parked = rig.call(), rig.call(NEIGHBOUR), rig.call(FAR)
    parked.response.weight = 0
    rig.connect()
    assert rig.flush(0.21) == []
    (sent,) = rig.flush(0.21)
    notes = [part.calls[0] for part in sent.request.parts]
    assert [each[:3] for each in notes] == [(NOTE, "", FIND_RUNS)] * 2
    assert [pickle.loads(each.payload) for each in notes] == [[KEY, NEIGHBOUR], []]
    rig.respond(sent, NOTE, reply=pickle.dumps([KEY]))
    assert rig.parked == [waiting]
    assert rig.count == 3


def test_a_message_sent_after_all_calls_finish_waits_its_own_time(rig):
    rig.call()
    rig.message()
    probe(rig)
    rig.calls.end(OutcomeUnknown("ended"))
    rig.call()
    rig.message()
    assert not any(each.is_probe for each in rig.connect() + rig.flush(0.026))
