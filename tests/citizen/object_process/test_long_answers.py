"""Long queries of an object in a separate process are served by a forked copy of it."""

import os
from typing import Any

import pytest

from paxos_ray import OperationFailed, TooLarge
from paxos_ray.machines.classes.results import value_of, without_digests
from paxos_ray.machines.replica.long_answers import LongAnswer
from paxos_ray.machines.replies import Reply
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.serving.pauses import with_pauses
from tests.citizen.object_process.pairs import Pair
from tests.machines.users import Archive

MANY = 50_000
LONG, SHORT = 5_000_000, 10
MAX_BYTES = 1 << 25


@pytest.fixture(scope="module")
def pair() -> Pair:
    return Pair(Archive, prepare=[("fill", MANY - 500)])


def ask(pair: Pair, method: str, *arguments: Any) -> Reply:
    with without_digests():
        return pair.there.ask("x", method, (pack((arguments, {})),))


def finished(reply: Reply, max_bytes: int = MAX_BYTES) -> Any:
    assert isinstance(reply, LongAnswer)
    return value_of(with_pauses(reply.encode(max_bytes), 0.5))


@pytest.mark.slow
def test_a_long_response_shows_the_state_at_the_time_of_the_query(pair: Pair) -> None:
    before = ask(pair, "all")
    pair.call(("fill", 3))
    after = ask(pair, "all")
    assert len(finished(after)) == len(finished(before)) + 3 > MANY


def test_responses_that_are_too_large_or_invalid_are_rejected(pair: Pair) -> None:
    with pytest.raises(TooLarge, match=r"more than 1,000 bytes .* return less at a time"):
        finished(ask(pair, "all"), 1_000)
    with pytest.raises(OperationFailed, match="lock"):
        finished(ask(pair, "secrets"))


def test_abandoned_queries_leave_no_open_files(pair: Pair) -> None:
    open_before = len(os.listdir("/proc/self/fd"))
    asked = [ask(pair, "all") for _ in range(3)]
    assert len(os.listdir("/proc/self/fd")) == open_before + 2 * len(asked)
    del asked
    assert len(os.listdir("/proc/self/fd")) == open_before


def test_a_query_runs_in_the_background_if_the_last_one_took_long(pair: Pair) -> None:
    first = ask(pair, "ponder", LONG)
    assert value_of(first) == LONG, "nobody knew"
    assert finished(ask(pair, "ponder", LONG)) == LONG
    assert finished(ask(pair, "ponder", SHORT)) == SHORT
    assert value_of(ask(pair, "ponder", SHORT)) == SHORT
