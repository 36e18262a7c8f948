"""Calls have the same results on citizens that have more or less free stack."""

import sys
import threading
from collections.abc import Callable
from typing import Any

import pytest

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.deployed_class import pack_for_deployment
from paxos_ray.machines.classes.recursion import (
    on_larger_stack,
    ran_out_of_stack,
    retry_on_recursion_error,
)
from paxos_ray.machines.replies import RAISED, RESULT, Reply
from paxos_ray.machines.user_code.by_value import pack
from tests.machines.users import Descent, Plunge

FEW, FRAMES = 7, 100
"""By how many frames the stack of one citizen is deeper, in these tests, than that of another."""


def deeper(work: Callable[[], Any], frames: int) -> Any:
    return work() if frames == 0 else deeper(work, frames - 1)


def descend(
    new_log: Any,
    frames: int,
    depths: list[int],
    load_at: int | None = None,
    cls: type = Descent,
) -> Any:
    """Call `go` with these depths on a citizen with `frames` fewer free stack frames. At the call
    `load_at`, it is restored from a snapshot. Return the log and the replies."""
    log = new_log()
    session: Position = log.open(10**9)
    payload = (("", "deploy", ("x", *pack_for_deployment(cls), pack(((), {})))),)
    log.batch(session, 1, payload)
    replies: list[Reply] = []
    for sequence, depth in enumerate(depths, 2):
        call = [("x", "go", (pack(((depth,), {})),))]
        replies += deeper(lambda: log.batch(session, sequence, call), frames)  # noqa: B023
        if sequence == load_at:
            snapshot = log.replica.snapshot()
            deeper(lambda: log.replica.restore(snapshot), frames)  # noqa: B023
    return log, replies


@pytest.mark.slow
def test_a_call_that_runs_out_of_stack_has_the_same_result_with_less(new_log: Any) -> None:
    least = sys.getrecursionlimit() - 3 * FRAMES
    depths = list(range(least, least + 6 * FRAMES, FEW))
    shallow, replies = descend(new_log, 0, depths)
    assert {reply.status for reply in replies} == {RESULT, RAISED}
    for frames in (FEW, FRAMES):
        deep, others = descend(new_log, frames, depths, load_at=frames)
        assert [reply[0] for reply in others] == [reply[0] for reply in replies]
        # Random ids are the same, too, when the call is repeated.
        assert [r[1][0] for r in others] == [r[1][0] for r in replies]
        assert deep.replica.digests() == shallow.replica.digests()


def test_events_of_a_call_that_ran_out_of_stack_are_published_once(new_log: Any) -> None:
    log, _ = descend(new_log, 0, [])
    depth = sys.getrecursionlimit() - 60
    body = [("x", "go", (pack(((depth,), {})),))]
    session = log.entries[1].position
    replies = deeper(lambda: log.batch(session, 2, body), FRAMES)
    assert replies[0].status is RESULT
    entry = log.entries[-1]
    again, _ = descend(new_log, FRAMES, [])
    applied = deeper(lambda: again.replica.apply(entry), FRAMES)
    assert [event.value for event in applied.events] == [depth]


def test_a_journal_is_replayed_with_less_stack(new_log: Any) -> None:
    limit = sys.getrecursionlimit()
    depths = [1, limit - 40, limit + 50, limit + 2 * FRAMES, 2]
    log, replies = descend(new_log, 0, depths, cls=Plunge)
    assert [reply.status for reply in replies] == [RESULT, RESULT, RESULT, RAISED, RESULT]
    other = new_log().replica
    snapshot = log.replica.snapshot()
    deeper(lambda: other.restore(snapshot), FRAMES)
    assert other.digests() == log.replica.digests()
    assert len(other.deployed("x").checkpoints.journal) == 4
    assert log.replica.deployed("x").state().depths == [1, limit - 40, limit + 50, 2]


def test_exceptions_caused_by_a_full_stack_are_recognized() -> None:
    def endless() -> None:
        endless()

    def hidden() -> None:
        try:
            endless()
        except RecursionError:
            raise ValueError("too deep") from None

    for work in (endless, hidden):
        with pytest.raises((RecursionError, ValueError)) as caught:
            work()
        assert ran_out_of_stack(caught.value)
    one, other = ValueError(), KeyError()
    one.__context__, other.__cause__ = other, one
    assert not ran_out_of_stack(one)


def test_only_a_call_that_runs_out_of_stack_is_repeated() -> None:
    done: list[int] = []

    def fail() -> None:
        done.append(1)
        raise KeyError

    with pytest.raises(KeyError):
        retry_on_recursion_error(fail)
    assert done == [1]
    limit = sys.getrecursionlimit()
    assert on_larger_stack(sys.getrecursionlimit) > limit
    with pytest.raises(KeyError):
        on_larger_stack(lambda: {}["k"])
    assert sys.getrecursionlimit() == limit


def test_overlapping_calls_of_two_threads_restore_the_limit() -> None:
    """The first call finishes while the second one still needs its space."""
    limit = sys.getrecursionlimit()
    larger = on_larger_stack(sys.getrecursionlimit)
    started, may_end = threading.Event(), threading.Event()

    def first() -> None:
        started.set()
        may_end.wait(60)

    def second() -> int:
        may_end.set()
        thread.join()
        return sys.getrecursionlimit()

    thread = threading.Thread(target=on_larger_stack, args=(first,))
    thread.start()
    assert started.wait(60)
    assert on_larger_stack(second) == larger
    assert sys.getrecursionlimit() == limit
