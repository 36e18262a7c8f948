"""What a client sends again, and when it gives up a session."""

import sys
from collections import deque
from collections.abc import Callable
from typing import Any

import pytest

from paxos_ray import OperationFailed, OutcomeUnknown, Position, TimedOut
from paxos_ray.client.leader_calls import MAX_RETRY_DELAY_S, LeaderCalls
from paxos_ray.client.response import Response
from paxos_ray.client.session import (
    BATCH,
    BATCH_BYTES,
    PIPELINE_AT,
    WINDOW,
    ClientSession,
    deliver_all,
)
from paxos_ray.machines.operations import Batch, decode
from paxos_ray.machines.replies import ACKNOWLEDGED, ERROR, EXPIRED, GAP, OK, RAISED, RESULT, Reply
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.machines.user_code.digests.structural_digest import structural_digest

NAME = Position(3, 5)


def waiting(count: int) -> deque[tuple[Any, Response[Any]]]:
    return deque((("ship", "increment", (n,)), Response()) for n in range(1, count + 1))


def send(session: ClientSession, queue: deque[Any]) -> Any:
    batch = session.new(queue)
    if batch is not None:
        session.in_flight += 1
    return batch


def decoded(session: ClientSession, batch: Any) -> Batch:
    body = decode(session.encode(batch))
    assert isinstance(body, Batch)
    return body


def answered_with(session: ClientSession, batch: Any, replies: list[Reply]) -> bool:
    """Give a batch its replies. Returns whether the session continues."""
    answered = session.answer(batch, replies)
    deliver_all(answered or ())
    return answered is not None


def ok(batch: Any) -> list[Reply]:
    return [Reply(OK, n) for n in range(batch.first, batch.first + len(batch.operations))]


def test_waiting_operations_share_a_call_and_a_second_call_needs_enough_of_them() -> None:
    session, queue = ClientSession(NAME), waiting(3)
    first = send(session, queue)
    assert (first.first, len(first.operations)) == (1, 3)
    queue.extend(waiting(PIPELINE_AT - 1))
    assert send(session, queue) is None
    queue.extend(waiting(BATCH))
    second = send(session, queue)
    assert (second.first, len(second.operations)) == (4, BATCH)
    queue.extend(waiting(BATCH))
    assert send(session, queue) is None, "two calls are enough"


def test_operations_are_acknowledged_up_to_the_first_pending_one() -> None:
    session, queue = ClientSession(NAME), waiting(2)
    first = send(session, queue)
    queue.extend(waiting(PIPELINE_AT))
    second = send(session, queue)
    assert decoded(session, second).acknowledged == 0
    answered_with(session, second, ok(second))
    assert session.acknowledged == 0
    answered_with(session, first, ok(first))
    assert session.acknowledged == 2 + PIPELINE_AT
    assert first.responses[1].result() == 2


def test_after_a_gap_all_pending_operations_are_resent_in_one_call() -> None:
    session, queue = ClientSession(NAME), waiting(2)
    first = send(session, queue)
    queue.extend(waiting(PIPELINE_AT))
    second = send(session, queue)
    session.in_flight -= 1
    assert answered_with(session, second, [Reply(GAP, None)] * PIPELINE_AT)
    assert session.repeat() is None, "the other call is still under way"
    assert send(session, waiting(1)) is None, "nothing new before it"
    session.in_flight -= 1
    session.must_repeat = True  # the first was lost
    again = session.repeat()
    assert again is not None
    assert (again.first, len(again.operations)) == (1, 2 + PIPELINE_AT)
    assert session.repeat() is None
    answered_with(session, again, ok(again))
    assert second.responses[-1].result() == 2 + PIPELINE_AT
    assert first.responses[0].result() == 1
    assert session.acknowledged == 2 + PIPELINE_AT
    next_one = send(session, waiting(1))
    assert next_one.first == 3 + PIPELINE_AT


def test_operations_keep_their_numbers_when_they_are_sent_again() -> None:
    """The second call got a response, but the first and the third were lost."""
    session, queue = ClientSession(NAME), waiting(2)
    first = send(session, queue)
    queue.extend(waiting(PIPELINE_AT))
    second = send(session, queue)
    answered, lost = list(second.responses), list(first.responses)
    session.in_flight -= 1
    answered_with(session, second, ok(second))
    queue.extend(waiting(PIPELINE_AT))
    third = send(session, queue)
    session.in_flight -= 2
    session.must_repeat = True
    again = session.repeat()
    assert again is not None
    assert decoded(session, again).acknowledged == 0
    assert again.first == 1
    assert again.operations == [*first.operations, *second.operations, *third.operations]
    answered_with(session, again, ok(again))
    assert [response.result() for response in lost] == [1, 2]
    assert answered[0].result() == 3
    assert session.acknowledged == 2 + 2 * PIPELINE_AT


def test_a_gap_after_only_completed_operations_ends_the_session() -> None:
    """A recovery has lost operations that had been acknowledged. The later ones can never be
    applied, however often they are sent."""
    session, queue = ClientSession(NAME), waiting(2)
    first = send(session, queue)
    session.in_flight -= 1
    assert answered_with(session, first, ok(first))
    queue.extend(waiting(1))
    second = send(session, queue)
    session.in_flight -= 1
    assert answered_with(session, second, [Reply(GAP, None)]), "one before it may be on its way"
    again = session.repeat()
    assert again is not None
    assert again.first == session.acknowledged + 1 == 3
    assert not answered_with(session, again, [Reply(GAP, None)])
    session.end(OutcomeUnknown("entries were lost"))
    with pytest.raises(OutcomeUnknown):
        again.responses[0].result(0.0)


def test_an_expired_session_leaves_the_outcome_unknown() -> None:
    session, queue = ClientSession(NAME), waiting(2)
    batch = send(session, queue)
    assert not answered_with(session, batch, [Reply(EXPIRED, None)] * 2)
    session.end(OutcomeUnknown("expired"))
    for response in batch.responses:
        with pytest.raises(OutcomeUnknown):
            response.result()
    assert not answered_with(session, session.keepalive(), [Reply(EXPIRED, None)])


def test_errors_are_raised_where_the_result_is_asked_for() -> None:
    session, queue = ClientSession(NAME), waiting(3)
    batch = send(session, queue)
    replies = [Reply(OK, 1), Reply(ERROR, ("InvalidArguments", "no")), Reply(ACKNOWLEDGED, None)]
    answered_with(session, batch, replies)
    assert batch.responses[0].result() == 1
    with pytest.raises(TypeError, match="no"):
        batch.responses[1].result()
    with pytest.raises(OutcomeUnknown):
        batch.responses[2].result()


class Exits:
    """An object of a user's class that raises `SystemExit` when it is unpickled."""

    def __reduce__(self) -> tuple[Callable[..., Any], tuple[Any, ...]]:
        return sys.exit, ("of no use here",)


class Wordless(Exception):
    """An exception that raises `SystemExit` when it is converted to a string."""

    def __str__(self) -> str:
        sys.exit("no words")


def fails() -> None:
    raise Wordless


class Fails:
    def __reduce__(self) -> tuple[Callable[..., Any], tuple[Any, ...]]:
        return fails, ()


@pytest.mark.parametrize("raised", [False, True])
@pytest.mark.parametrize("answer", [Exits(), Fails()])
def test_a_result_that_raises_system_exit_is_an_error_and_other_calls_complete(
    answer: object, raised: bool
) -> None:
    session, queue = ClientSession(NAME), waiting(3)
    batch = send(session, queue)
    payload: tuple[Any, ...] = (structural_digest(1), pack(answer))
    if raised:
        payload = (structural_digest("Wrong"), "Wrong", "by the object", "", pack(answer))
    answered_with(
        session, batch, [Reply(OK, 1), Reply(RAISED if raised else RESULT, payload), Reply(OK, 3)]
    )
    assert [batch.responses[n].result(0.0) for n in (0, 2)] == [1, 3]
    with pytest.raises(OperationFailed, match="Wrong: by the object" if raised else "be read here"):
        batch.responses[1].result(0.0)


class Untouchable(Exception):
    def __setattr__(self, name: str, value: object) -> None:
        sys.exit("hands off")


def test_an_exception_that_raises_system_exit_is_replaced() -> None:
    session, queue = ClientSession(NAME), waiting(2)
    batch = send(session, queue)
    payload = (structural_digest("Untouchable"), "Untouchable", "", "", pack(Untouchable()))
    answered_with(session, batch, [Reply(RAISED, tuple(payload)), Reply(OK, 2)])
    assert batch.responses[1].result(0.0) == 2
    with pytest.raises(OperationFailed, match="cannot be read: SystemExit"):
        batch.responses[0].result(0.0)


def test_a_response_that_is_late_raises_timed_out() -> None:
    response: Response[int] = Response()
    with pytest.raises(TimedOut, match=r"within 0\.01 s"):
        response.result(0.01)
    assert not response.done()
    response.set_result(5)
    assert response.result(0.01) == 5


def heavy(count: int, weight: int) -> deque[tuple[Any, Response[Any]]]:
    return deque((("ship", "increment", (1,)), Response(weight)) for _ in range(count))


def test_a_batch_is_limited_in_bytes_too() -> None:
    session, queue = ClientSession(NAME), heavy(10, BATCH_BYTES // 3)
    assert len(send(session, queue).operations) == 3
    queue.extend(heavy(PIPELINE_AT, 2 * BATCH_BYTES))
    assert len(queue) > PIPELINE_AT
    assert len(send(session, queue).operations) == 3, "and one at the least"


def test_operations_are_dropped_when_all_earlier_ones_have_completed() -> None:
    session, queue = ClientSession(NAME), heavy(2, 70)
    first = send(session, queue)
    queue.extend(heavy(PIPELINE_AT, 5))
    second = send(session, queue)
    answered_with(session, second, ok(second))
    assert session.dropped() == (0, 0), "it may have to be sent again"
    answered_with(session, first, ok(first))
    assert session.dropped() == (140 + 5 * PIPELINE_AT, 2 + PIPELINE_AT)
    assert session.dropped() == (0, 0)


def test_a_batch_that_is_sent_again_keeps_its_weight_and_does_not_grow() -> None:
    session, queue = ClientSession(NAME), heavy(2, 70)
    first = send(session, queue)
    queue.extend(heavy(PIPELINE_AT, 5))
    second = send(session, queue)
    answered_with(session, second, ok(second))
    for _ in range(3):
        session.in_flight, session.must_repeat = 0, True
        whole = session.repeat()
        assert whole is not None
        session.in_flight += 1
        assert len(whole.operations) == 2 + PIPELINE_AT
        queue.extend(heavy(PIPELINE_AT, 5))
        assert send(session, queue) is None, "first what was lost"
    answered_with(session, whole, ok(whole))
    assert session.dropped() == (140 + 5 * PIPELINE_AT, 2 + PIPELINE_AT)
    assert first.responses[0].done()
    session.in_flight = 0
    assert send(session, queue) is not None
    session.end(TimedOut("gone"))
    assert session.dropped() == (5 * 3 * PIPELINE_AT, 3 * PIPELINE_AT)


def test_the_number_of_batches_to_send_again_is_limited() -> None:
    session, queue = ClientSession(NAME), heavy(1, 1)
    send(session, queue)
    for _ in range(WINDOW - 1):
        queue.extend(heavy(PIPELINE_AT, 1))
        batch = send(session, queue)
        session.in_flight -= 1
        answered_with(session, batch, ok(batch))
    queue.extend(heavy(PIPELINE_AT, 1))
    assert send(session, queue) is None


def test_a_write_is_still_retried_after_thousands_of_failures() -> None:
    calls, now = LeaderCalls(), 0.0
    calls.waiting.extend(waiting(1))
    calls.opened(calls.next(now), NAME, 60_000)
    for _ in range(2_000):
        call = calls.next(now)
        assert call.batch.first == 1
        calls.failed(call, TimedOut("no answer"), now)
        assert calls.not_before <= now + MAX_RETRY_DELAY_S
        now = calls.not_before
