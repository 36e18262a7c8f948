"""What a caller sends and when, step by step. The times are exact in binary, or off the limits."""

import pytest

from paxos_ray.durable.data.protocol import (
    CANCEL_TURN,
    CONFIRM_BYTES,
    FORCE_DELETE,
    Keyed,
    Origin,
    Repeatable,
    SlotCalls,
    WireCall,
)
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.errors import IslandHeld, TurnCancelled, UnknownObject
from paxos_ray.wire.errors import OutcomeUnknown
from tests.durable.calling.rig import FAR, KEY, NEIGHBOUR, SLOT, WEIGHT, Rig

LARGE = bytes(CONFIRM_BYTES)


@pytest.fixture
def rig():
    return Rig()


def gap(number):
    return WireCall(number, "", "", b"", 0, None, None)


# -- registration and routes ------------------------------------------------------------------


def test_a_call_reaches_its_host_and_gets_its_reply(rig):
    assert (rig.flush(), rig.asked, rig.due, rig.is_at_rest) == ([], [], None, True)
    keyed, origin = Keyed("key", 1, b"digest"), Origin("other", "sx", "turn")
    finished = []
    call = rig.call(keyed=keyed, origin=origin, on_finished=lambda: finished.append(1))
    rig.flush()
    rig.flush(1)
    assert rig.questions == ["register", "routes"]
    assert rig.answer("register")[1:3] == (("caller 1",), 0)
    assert (rig.flush(), rig.due, rig.calls.lacks_host) == ([], None, True)
    rig.route()
    (sent,) = rig.flush()
    wire = WireCall(1, KEY, "add", b"arguments", 0, keyed, origin)
    assert sent[:2] == ("h", ("caller 1", [SlotCalls(SLOT, 0, 0, [wire])]))
    assert (rig.calls.busy, rig.calls.lacks_host, rig.flush(), rig.due) == (True, False, [], None)
    rig.respond(sent, 1, 1)
    assert (call.response.result(0), call.payload, finished) == (b"reply", b"", [1])
    assert (rig.flush(10), rig.asked, rig.is_at_rest) == ([], [], True)


def test_an_unknown_registration_is_repeated_under_another_id(rig):
    rig.call()
    rig.flush()
    rig.answer("register", error=OutcomeUnknown("lost"))
    (sent,) = rig.connect()
    assert sent.request.caller == "caller 2"


def test_a_held_island_rejects_calls_and_takes_messages(rig):
    call, message = rig.call(), rig.message()
    rig.flush()
    rig.answer("register", error=IslandHeld("held"))
    assert isinstance(call.response.error, IslandHeld)
    rig.answer("post", 1)
    rig.flush()
    assert message.response.result(0) is None
    assert "register" not in rig.questions
    assert rig.is_at_rest


@pytest.mark.parametrize("question", ["register", "routes"])
def test_another_error_fails_all_pending_calls(rig, question):
    finished = []
    calls = [rig.call(on_finished=lambda: finished.append(1)), rig.message(), rig.message(FAR)]
    rig.flush()
    if question == "routes":
        rig.answer("register")
    assert {*rig.calls.unanswered()} == {call.response for call in calls}
    error = UnknownObject("retired")
    rig.answer(question, error=error)
    rig.answer("post", 1)
    assert [call.response.error for call in calls] == [error] * 3
    assert finished == [1]
    assert rig.is_at_rest
    rig.call()
    rig.flush(1)
    assert rig.answer("register").arguments == ("caller 2",)


def test_routes_without_a_host_are_read_less_and_less_often_until_a_response(rig):
    def pause_s():
        rig.route("")
        rig.flush()
        assert rig.asked == []
        pause_s = rig.due - rig.now
        rig.now = rig.due
        rig.flush()
        return pause_s

    rig.call()
    rig.flush()
    rig.answer("register")
    expected = [0.004, 0.008, 0.016, 0.032, 0.064, 0.1, 0.1]
    assert [pause_s() for _ in expected] == pytest.approx(expected)
    rig.route()
    rig.call()
    rig.respond(*rig.flush(), 1, moved=(SLOT,))
    rig.flush(0.2)
    assert pause_s() == pytest.approx(0.004)


@pytest.mark.parametrize(("silence_s", "pause_s"), [(0.101, 0.101), (0.5, 0.5), (2.5, 1.0)])
def test_a_silent_host_is_checked_less_and_less_often(rig, silence_s, pause_s):
    rig.call()
    rig.connect()
    rig.flush(0.099)
    assert rig.asked == []
    rig.flush(silence_s - 0.099)
    rig.route()
    rig.flush(pause_s - 0.002)
    assert rig.asked == []
    rig.flush(0.004)
    assert rig.questions == ["routes"]


def test_a_host_may_be_silent_for_longer_on_a_slow_network(rig):
    rig.call()
    rig.connect()
    rig.calls.flush(rig.now + 0.3, round_trip_s=0.04)
    assert rig.asked == []
    rig.calls.flush(rig.now + 0.5, round_trip_s=0.04)
    assert rig.questions == ["routes"]


def test_only_a_reply_or_a_first_call_ends_the_silence_of_a_host(rig):
    rig.call()
    rig.call()
    (sent,) = rig.connect()
    rig.flush(0.09)
    rig.respond(sent, 1)
    (sent,) = rig.flush(0.09)
    assert rig.asked == []
    rig.respond(sent)
    rig.call(FAR)
    (sent,) = rig.flush(0.02)
    assert rig.questions == ["routes"]
    rig.route()
    rig.respond(sent, 2)
    rig.respond(*rig.flush(), 1, slot=slot_of(FAR))
    rig.call()
    rig.flush(60)
    assert rig.asked == []


# -- repetitions ------------------------------------------------------------------------------


def test_a_host_gets_only_new_calls_and_always_has_a_request(rig):
    rig.call()
    (first,) = rig.connect()
    rig.call()
    rig.call(FAR)
    (second,) = rig.flush()
    assert [(each.slot, len(each.calls)) for each in second.request.parts] == [
        (SLOT, 1),
        (slot_of(FAR), 1),
    ]
    rig.respond(first)
    assert rig.flush() == []
    rig.respond(second, 1)
    (third,) = rig.flush()
    assert third.request.parts == []


def test_a_lost_response_repeats_the_calls_with_their_gaps(rig):
    for _ in range(5):
        rig.call()
    rig.respond(*rig.connect(), 1, 2, 4, lost=1)
    (sent,) = rig.flush()
    assert (sent.part.mark, sent.numbers, sent.part.calls[1]) == (2, [3, 4, 5], gap(4))
    assert [call.lost_hosts for call in sent.part.calls] == [0, 0, 0]
    rig.respond(sent, 3)
    rig.call()
    (sent,) = rig.flush()
    assert (sent.part.mark, sent.numbers) == (4, [6])


def test_a_lost_host_counts_against_the_calls_that_it_had(rig):
    first = rig.call()
    (sent,) = rig.connect()
    for lost, host in enumerate(["h2", "h3"], 1):
        sent.done(None, ConnectionError())
        rig.call()
        assert rig.flush(0.05) == []
        rig.route(host)
        old, (sent,) = sent, rig.flush()
        assert (sent.host, [each.lost_hosts for each in sent.part.calls]) == (
            host,
            [*range(lost, -1, -1)],
        )
    rig.respond(old, 1)
    assert not first.response.done()


def test_a_host_that_declines_its_calls_is_not_lost(rig):
    rig.call()
    rig.call(FAR)
    rig.respond(*rig.connect(), moved=(SLOT, SLOT + 1))
    assert [each.numbers for each in rig.flush(0.05)] == [[]]
    rig.route("h2", far="h")
    (sent,) = rig.flush()
    assert (sent.host, sent.numbers, sent.part.calls[0].lost_hosts) == ("h2", [1], 0)


@pytest.mark.parametrize("stays", [True, False])
def test_calls_follow_their_slot(rig, stays):
    call = rig.call()
    (old,) = rig.connect()
    rig.flush(0.2)
    rig.route("h2", far="h" if stays else "h2")
    (new,) = rig.flush()
    assert (new.host, new.numbers) == ("h2", [1])
    rig.respond(old, 1)
    assert call.response.done() == stays


def test_an_error_of_one_host_leaves_the_calls_of_the_other(rig):
    rig.call()
    rig.call(FAR)
    near, _ = rig.connect(far="h2")
    near.done(None, ConnectionError())
    rig.call(FAR)
    assert [(each.host, each.numbers) for each in rig.flush()] == [("h2", [2])]


def test_a_late_reply_ends_the_search_for_a_host(rig):
    rig.call()
    (sent,) = rig.connect()
    rig.flush(0.2)
    rig.route("", far="h")
    assert rig.calls.lacks_host
    rig.respond(sent, 1)
    assert not rig.calls.lacks_host


def time_out(rig, timeout_s):
    """Check that the open request is given up after this time. Returns the next one."""
    assert rig.flush(timeout_s) == []
    rig.route()
    assert not rig.calls.lacks_host
    rig.flush(1 / 64)
    assert rig.calls.lacks_host
    rig.route()
    (sent,) = rig.flush()
    return sent


def test_the_time_for_a_response_doubles_up_to_its_limit(rig):
    rig.call()
    rig.connect()
    for timeout_s in (5, 10, 20, 40, 80, 160, 160):
        assert time_out(rig, timeout_s).numbers == [1]


@pytest.mark.parametrize(
    ("took_s", "replies", "timeout_s"),
    [(4.75, [[1]], 10), (5, [[1]], 20), (0, [[]], 20), (0, [[1], [2], [3]], 5)],
)
def test_quick_replies_halve_that_time(rig, took_s, replies, timeout_s):
    for _ in range(4):
        rig.call()
    rig.connect()
    time_out(rig, 5)
    sent = time_out(rig, 10)
    for numbers in replies:
        rig.flush(took_s)
        rig.respond(sent, *numbers)
        (sent,) = rig.flush()
    time_out(rig, timeout_s)


def test_the_end_of_a_session_fails_only_the_calls_that_cannot_be_repeated(rig):
    rig.message()
    rig.answer("post", 7)
    answered, plain, over, repeated = [rig.call() for _ in range(4)]
    over.response.may_repeat = lambda: False
    repeated.response.may_repeat = lambda: True
    rig.respond(*rig.connect(), 1, reply=LARGE, has_ended=True)
    assert answered.response.result(0) == LARGE
    assert {type(call.response.error) for call in (plain, over)} == {OutcomeUnknown}
    assert (rig.weight, rig.count) == (WEIGHT, 1)
    rig.flush(0.05)
    rig.answer("register")
    assert rig.flush() == []
    rig.route()
    (sent,) = rig.flush()
    assert (sent.request.caller, sent.numbers, sent.part[:3]) == ("caller 2", [1], (SLOT, 0, 7))


# -- confirmations ----------------------------------------------------------------------------


@pytest.mark.parametrize(("size", "is_confirmed"), [(2_047, False), (2_048, True)])
def test_replies_are_confirmed_soon_if_they_are_large_together(rig, size, is_confirmed):
    rig.call()
    rig.call()
    rig.respond(*rig.connect(), 1, 2, reply=bytes(size))
    assert (rig.calls.busy, rig.calls.has_work) == (False, is_confirmed)
    assert rig.flush(0.099) == []
    parts = [each.request.parts for each in rig.flush(0.002)]
    assert parts == ([[SlotCalls(SLOT, 2, 0, [])]] if is_confirmed else [])
    assert rig.is_at_rest


def test_the_next_call_confirms_them_and_the_count_starts_again(rig):
    rig.call()
    rig.respond(*rig.connect(), 1, reply=LARGE)
    rig.call()
    (sent,) = rig.flush()
    assert [part.mark for part in sent.request.parts] == [1]
    assert sent.numbers == [2]
    rig.respond(sent, 2, reply=LARGE[1:])
    assert rig.is_at_rest


def test_a_request_for_another_slot_takes_the_confirmation_along(rig):
    rig.call()
    rig.respond(*rig.connect(), 1, reply=LARGE)
    rig.call(FAR)
    (sent,) = rig.flush()
    assert sent.part == SlotCalls(SLOT, 1, 0, [])


@pytest.mark.parametrize(("reply", "confirmed"), [(LARGE, [2, 3]), (LARGE[1:], [])], ids=[1, 2])
def test_only_large_replies_beyond_the_mark_are_confirmed_by_number(rig, reply, confirmed):
    for _ in range(3):
        rig.call()
    rig.respond(*rig.connect(), 2, 3, reply=reply)
    (sent,) = rig.flush()
    assert sent.request.parts == [SlotCalls(SLOT, 0, 0, [gap(2), gap(3)])][: len(confirmed)]
    rig.call()
    (sent,) = rig.flush()
    assert sent.numbers == [4]
    rig.respond(sent, 1)
    assert [each.part.mark for each in rig.flush(0.11)] == [3]


def test_nothing_is_confirmed_to_a_host_that_is_gone(rig):
    rig.call()
    rig.respond(*rig.connect(), 1, reply=LARGE)
    rig.call(FAR)
    rig.calls.session_ended()
    assert rig.is_at_rest
    rig = Rig()
    rig.call()
    (first,) = rig.connect()
    rig.call()
    (second,) = rig.flush()
    rig.respond(first, 1, 2, reply=LARGE)
    second.done(None, ConnectionError())
    assert rig.flush() == []
    assert rig.is_at_rest


# -- the order of calls and messages ----------------------------------------------------------


def test_calls_and_messages_of_one_actor_take_turns(rig):
    messages = [rig.message(), rig.message()]
    rig.call()
    last = rig.message()
    rig.call(NEIGHBOUR)
    (sent,) = rig.connect()
    assert [call.key for call in sent.part.calls] == [NEIGHBOUR]
    assert [(each.method, each.size) for each in rig.asked] == [("post", 0)] * 2
    rig.answer("post", 7)
    assert rig.flush() == []
    rig.answer("post", 0)  # a delayed one
    (sent,) = rig.flush()
    assert (sent.numbers, sent.part.last_message, rig.asked) == ([2], 7, [])
    rig.respond(sent, 1, 2)
    error = UnknownObject("refused")
    rig.answer("post", error=error)
    assert [each.response.result(0) for each in messages] == [None, None]
    assert last.response.error is error
    assert rig.is_at_rest


def test_a_call_does_not_overtake_a_message_that_waits(rig):
    rig.call()
    rig.call()
    rig.message()
    rig.call()
    (sent,) = rig.connect()
    rig.respond(sent, 1)
    assert (sent.numbers, rig.asked) == ([1, 2], [])


def test_a_concurrent_call_keeps_no_order(rig):
    rig.message()
    rig.call(is_concurrent=True)
    rig.call(is_concurrent=True)
    rig.message()
    (sent,) = rig.connect()
    assert (sent.numbers, rig.questions) == ([1, 2], ["post", "post"])
    rig.answer("post", 1)
    rig.answer("post", 2)
    rig.respond(sent, 1)
    assert rig.calls.busy
    rig.respond(*rig.flush(), 2)
    assert rig.is_at_rest


def test_a_message_of_a_step_can_be_repeated(rig):
    rig.message(FAR)
    rig.call()
    rig.message().response.may_repeat = list
    rig.respond(*rig.connect(), 1)
    plain, repeatable = rig.asked
    assert not isinstance(plain.done, Repeatable)
    assert repeatable.done.may_repeat is list


@pytest.mark.parametrize("method", [CANCEL_TURN, FORCE_DELETE])
def test_a_call_that_stops_others_overtakes_what_waits_for_them(rig, method):
    rig.call()
    waiting = [rig.message(), rig.call()]
    rig.call(method=method)
    (sent,) = rig.connect()
    assert [call.method for call in sent.part.calls] == ["add", method]
    is_cancelled = [isinstance(each.response.error, TurnCancelled) for each in waiting]
    assert is_cancelled == [method == FORCE_DELETE] * 2
    rig.respond(sent, 1, 2)
    assert rig.is_at_rest == (method == FORCE_DELETE)


def test_a_forced_deletion_follows_the_messages_that_are_on_their_way(rig):
    rig.message()
    call = rig.call()
    rig.call(method=FORCE_DELETE)
    assert (rig.flush(), rig.questions, call.response.done()) == ([], ["post"], False)
