"""A waiter that does not claim its offer is passed over, on a log whose stamps the tests choose."""

import sys

import pytest

from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import encode_close, encode_pass, encode_raise
from paxos_ray.machines.standard import offers
from tests.machines.shop import Shop

CLAIM_MS = 300


class Caller(Shop):
    """A session that uses `x`, which is a queue or a rate limiter with a long period."""

    def __init__(self, log, kind):
        super().__init__(log)
        self.kind = kind

    def change(self, method, *arguments):
        return value_of(*self.send(("x", f"{self.kind}.{method}", arguments)))

    def wait(self, may_lapse=True):
        plain = "claim" if self.kind == "queue" else "acquire"
        is_granted, ticket, _ = (
            self.change("await_offer", CLAIM_MS) if may_lapse else self.change(plain)
        )
        assert not is_granted
        return ticket

    def claim(self, ticket):
        return self.change("confirm_offer" if self.kind == "queue" else "claim", ticket)

    def free_one(self):
        """Make one item or one unit of the rate available."""
        self.change("put", "job") if self.kind == "queue" else self.change("resize", 2, 3_600)

    def states_at(self, stamp, *tickets):
        self.log.append(encode_pass(), stamp)
        self.twin()
        states = (self.replica.query("x", f"{self.kind}.state", (n,))[0] for n in tickets)
        return " ".join(states).replace("taken", "granted")


@pytest.fixture(params=["queue", "rate_limiter"])
def callers(request, log):
    log.append(encode_raise(LEVEL, ()))
    dead, live = Caller(log, request.param), Caller(log, request.param)
    if request.param == "rate_limiter":
        live.change("configure", 1, 3_600)
        live.change("acquire")
    return dead, live


def test_a_session_s_waiters_cost_one_delay_together(callers):
    dead, live = callers
    tickets = dead.wait(), dead.wait(), dead.wait(), live.wait()
    live.states_at(1_000)
    live.free_one()
    assert live.replica.due() == 1_000 + CLAIM_MS
    assert live.states_at(999 + CLAIM_MS, *tickets) == "granted waiting waiting waiting"
    assert live.states_at(1_000 + CLAIM_MS, *tickets) == "gone gone gone granted"


def test_a_waiter_that_was_passed_over_holds_nothing_and_gets_a_higher_number(callers):
    slow, live = callers
    first, second = slow.wait(), live.wait(may_lapse=False)
    live.free_one()
    live.states_at(CLAIM_MS)
    assert slow.claim(first) == ("passed" if slow.kind == "queue" else "gone")
    assert slow.wait() > second


def test_a_confirmed_delivery_is_never_passed_over(log):
    log.append(encode_raise(LEVEL, ()))
    caller, other = Caller(log, "queue"), Caller(log, "queue")
    claimed, unclaimed = caller.wait(), caller.wait()
    other.free_one()
    assert caller.claim(claimed) == "taken"
    other.free_one()
    assert caller.states_at(10 * CLAIM_MS, claimed, unclaimed) == "granted gone"


def test_a_waiter_that_did_not_opt_in_keeps_its_offer_and_its_place(callers):
    caller, other = callers
    tickets = caller.wait(), caller.wait(may_lapse=False), caller.wait(may_lapse=False)
    other.free_one()
    caller.states_at(CLAIM_MS)
    assert caller.states_at(10 * CLAIM_MS, *tickets) == "gone granted waiting"


def test_many_waiters_are_passed_over_in_parts_without_another_delay(callers, monkeypatch):
    monkeypatch.setattr(offers, "MAX_ENDED_PER_ENTRY", 2)
    dead, live = callers
    tickets = *(dead.wait() for _ in range(5)), live.wait()
    live.free_one()
    assert live.states_at(CLAIM_MS, *tickets) == "gone gone granted waiting waiting waiting"
    assert live.replica.due() == CLAIM_MS
    live.states_at(CLAIM_MS)
    assert live.states_at(CLAIM_MS, *tickets) == "gone gone gone gone gone granted"


@pytest.mark.parametrize("how", ["cancel", "close"])
def test_a_request_that_ends_leaves_nothing_behind(callers, log, how):
    caller, other = callers
    offered, waiting = caller.wait(), caller.wait()
    other.free_one()
    if how == "close":
        log.append(encode_close(caller.session))
    else:
        caller.change("cancel", waiting)
        caller.change("untake" if caller.kind == "queue" else "cancel", offered)
    assert other.states_at(0, offered, waiting) == "gone gone"
    assert not other.replica._objects._machines["x"]._offers


def test_a_lapsed_delivery_is_no_attempt_and_a_cancelled_waiter_was_not_passed_over(log):
    log.append(encode_raise(LEVEL, ()))
    caller = Caller(log, "queue")
    caller.change("limit_attempts", 1)
    caller.wait()
    caller.free_one()
    caller.states_at(CLAIM_MS)
    assert caller.change("take")[2] == (1, "job", 0, 1)
    caller.change("cancel", ticket := caller.wait())
    assert caller.claim(ticket) == "gone"


def test_a_short_lease_does_not_make_each_waiter_cost_a_delay(log):
    log.append(encode_raise(LEVEL, ()))
    dead = Caller(log, "queue")
    tickets = [dead.change("await_offer", CLAIM_MS, 10)[1] for _ in range(2)]
    dead.free_one()
    assert dead.states_at(10, *tickets) == "gone gone"


def test_an_unreported_claim_starts_its_period_and_ends_its_session_s_waits(log):
    log.append(encode_raise(LEVEL, ()))
    dead, live = Caller(log, "rate_limiter"), Caller(log, "rate_limiter")
    live.change("configure", 1, 1)
    _, claimed, _ = dead.change("await_offer", CLAIM_MS)
    tickets = claimed, dead.wait(), live.wait(may_lapse=False)
    assert live.states_at(CLAIM_MS - 1, *tickets) == "granted waiting waiting"
    assert live.states_at(CLAIM_MS, *tickets) == "gone gone waiting"
    assert live.states_at(CLAIM_MS + 1_000, *tickets) == "gone gone waiting"
    assert live.states_at(CLAIM_MS + 1_001, *tickets) == "gone gone granted"


def test_each_claim_has_its_own_time_and_a_repeated_claim_restarts_it(log):
    log.append(encode_raise(LEVEL, ()))
    caller = Caller(log, "rate_limiter")
    caller.change("configure", 2, 3_600)
    tickets = [caller.change("await_offer", CLAIM_MS)[1] for _ in range(2)]
    caller.states_at(100)
    assert caller.claim(tickets[1]) == "granted"
    assert caller.states_at(CLAIM_MS + 99, *tickets) == "gone granted"
    assert caller.states_at(CLAIM_MS + 100, *tickets) == "gone gone"
    assert caller.replica.query("x", "rate_limiter.usage", ()) == [("", 2, 0)]


def test_the_work_of_a_lapse_does_not_grow_with_the_session_s_other_requests(log):
    log.append(encode_raise(LEVEL, ()))
    dead, live = Caller(log, "rate_limiter"), Caller(log, "rate_limiter")

    def lines_to_lapse(count, stamp):
        live.change("resize", count, 3_600)
        live.log.append(encode_pass(), stamp)
        for _ in range(count):
            assert dead.change("await_offer", CLAIM_MS, 1, count)[0]
        assert not live.change("await_offer", CLAIM_MS, 1, count)[0]
        lines = 0

        def trace(*_):
            nonlocal lines
            lines += 1
            return trace

        before = sys.gettrace()
        sys.settrace(trace)
        try:
            live.log.append(encode_pass(), stamp + CLAIM_MS)
        finally:
            sys.settrace(before)
        assert live.replica.due() > stamp + 2 * CLAIM_MS
        return lines

    assert lines_to_lapse(100, 0) * 6 > lines_to_lapse(500, 1_000)
