"""The rules of the rate limiter, on a log whose stamps the tests choose."""

from random import Random
from typing import Any

import pytest

from paxos_ray import InvalidArguments
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import encode_clock, encode_close, encode_raise
from tests.machines.conftest import ScriptedLog
from tests.machines.standard.limiter_calls import Caller

DAY_MS = 86_400_000


@pytest.fixture
def ann(log: ScriptedLog) -> Caller:
    """A caller of a limiter that grants 10 per second."""
    log.append(encode_raise(LEVEL, ()))
    caller = Caller(log)
    caller.change("configure", 10, 1)
    return caller


def test_the_previous_level_rejects_it_as_the_previous_release_does(log: ScriptedLog) -> None:
    log.append(encode_raise(Feature.RATE_LIMITERS - 1, ()))
    with pytest.raises(InvalidArguments) as raised:
        Caller(log).change("configure", 10, 1)
    assert str(raised.value) == (
        "there is no kind 'rate_limiter', only counter, barrier, election, lock, map, queue, "
        "semaphore, sequence, list, set, actors"
    )


def test_the_period_begins_when_the_caller_has_received_the_grant(ann: Caller) -> None:
    _, ticket, _ = ann.change("acquire", 10)
    ann.at(5_000)
    assert ann.read("available") == 0
    ann.change("report", ticket)
    assert ann.replica.due() == 6_001
    ann.at(6_000)
    assert ann.read("available") == 0
    ann.at(6_001)
    assert ann.read("available") == 10


def test_a_claimed_grant_counts_from_the_end_of_its_session(ann: Caller, log: ScriptedLog) -> None:
    ann.change("acquire", 10)
    log.append(encode_close(ann.session), 3_000)
    ann.at(4_000)
    assert ann.read("available") == 0
    ann.at(4_001)
    assert ann.read("available") == 10


def test_a_dead_waiters_offer_goes_to_the_next_waiter(ann: Caller, log: ScriptedLog) -> None:
    dead = Caller(log)
    ann.use(10)
    _, offered, _ = dead.change("acquire", 10)
    dead.change("acquire", 10)
    _, ticket, _ = ann.change("acquire", 10)
    ann.at(1_001)
    assert ann.read("state", ticket) == ("waiting", 1)
    assert ann.change("claim", offered) == "gone", "it belongs to another session"
    log.append(encode_close(dead.session))
    assert ann.change("claim", ticket) == "granted"


def test_a_small_request_does_not_overtake_but_another_key_does(ann: Caller) -> None:
    ann.use(6)
    _, large, _ = ann.change("acquire", 5)
    is_granted, small, _ = ann.change("acquire", 1)
    assert not is_granted
    ann.use(10, "bob")
    ann.change("cancel", large)
    assert ann.read("state", small) == ("granted", 0)


def test_a_busy_key_has_few_rows_and_an_idle_key_has_none(ann: Caller, log: ScriptedLog) -> None:
    ann.change("resize", 10_000, 1)
    limiter: Any = ann.replica._objects.standard("x")
    quota = limiter._quotas[""]
    for log.stamp in range(1_000):
        ann.use(1)
    assert len(quota.uses) == 50
    for number in range(1_500):
        ann.use(1, str(number))
    while ann.replica.due() < 10_000:
        ann.at(ann.replica.due())
    assert not any((quota.uses, quota.by_time, quota.usage, limiter._requests))
    assert not limiter._owned._owned


@pytest.mark.parametrize("seed", range(5))
def test_the_delay_ends_when_the_request_is_granted(ann: Caller, seed: int) -> None:
    random = Random(seed)
    for _ in range(40):
        amount = random.randint(1, 10)
        is_granted, ticket, delay_ms = ann.change("acquire", amount, "", False)
        if is_granted:
            ann.change("report", ticket)
        else:
            ann.at(ann.log.stamp + delay_ms - 1)
            assert ann.read("available") < amount
            ann.at(ann.log.stamp + 1)
            ann.use(amount)
        ann.at(ann.log.stamp + random.randrange(300))


def test_the_delay_includes_the_wait_queue(ann: Caller) -> None:
    ann.use(10)
    ann.change("acquire", 10)
    ann.at(400)
    assert ann.change("acquire", 1, "", False) == (False, None, 601 + 1_001)


def test_resizing_keeps_what_was_used_and_serves_the_waiters(ann: Caller) -> None:
    ann.use(10)
    _, large, _ = ann.change("acquire", 9)
    _, small, _ = ann.change("acquire", 2)
    assert ann.change("resize", 5, 2) == (10, 1)
    assert ann.read("state", large) == ("gone", 0)
    ann.at(2_000)
    assert ann.read("state", small) == ("waiting", 0)
    ann.change("resize", 12, 2)
    assert ann.read("state", small) == ("granted", 0)


def test_resizing_keeps_a_waiter_that_exactly_fits(ann: Caller) -> None:
    ann.use(10)
    _, fitting, _ = ann.change("acquire", 5)
    _, too_large, _ = ann.change("acquire", 6)
    ann.change("resize", 5, 1)
    assert ann.read("state", fitting) == ("waiting", 0)
    assert ann.read("state", too_large) == ("gone", 0)
    ann.at(2_000)
    assert ann.read("state", fitting) == ("granted", 0)


def test_downtime_counts_but_a_clock_that_is_set_back_does_not(ann: Caller) -> None:
    assert ann.replica.needs_clock()
    ann.change("resize", 10, 86_400)
    ann.log.append(encode_clock(10 * DAY_MS, bytes(16)))
    ann.use(10)
    for offset_ms in (5 * DAY_MS, 10 * DAY_MS, 11 * DAY_MS):
        ann.log.append(encode_clock(offset_ms, bytes(16)))
        assert ann.read("available") == 0
    assert ann.twin().due() == 60_001, "the first minute may be clock skew"
    ann.at(60_001)
    assert ann.read("available") == 10


@pytest.mark.parametrize(("period_s", "stored_s"), [(1 / 3, 0.334), (0.007, 0.007), (1.1, 1.1)])
def test_a_period_is_never_rounded_down(ann: Caller, period_s: float, stored_s: float) -> None:
    ann.change("resize", 10, period_s)
    assert ann.read("limit") == (10, stored_s)
