"""Several quotas, settlements, pauses, keys and restarts in the rate limiter's state machine."""

from datetime import UTC, datetime
from random import Random
from uuid import UUID

import pytest

from paxos_ray import InvalidArguments, IslandFull, NotHeld
from paxos_ray.core.position import Position
from paxos_ray.core.retirement import EPOCH
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import REGISTRY, encode_clock, encode_full, encode_raise
from paxos_ray.machines.standard import rate_quota
from paxos_ray.machines.standard.rate_arguments import ALL_KEYS, stored_key
from paxos_ray.machines.standard.rate_limiter import RateLimiter
from paxos_ray.machines.values.digest import run_steps
from tests.machines.standard.limiter_calls import Caller

SEED = bytes(16)
QUOTAS = {"requests": (2, 1), "tokens": (100, 3)}


@pytest.fixture
def ann(log):
    """A caller of a limiter that grants 10 per second."""
    log.append(encode_raise(LEVEL, ()))
    caller = Caller(log)
    caller.change("configure", 10, 1)
    return caller


@pytest.fixture
def llm(ann):
    """A caller of a limiter with `QUOTAS`."""
    ann.change("resize", QUOTAS)
    return ann


def states(caller, *tickets):
    return " ".join(caller.read("state", ticket)[0] for ticket in tickets)


# -- several quotas ----------------------------------------------------------------------------


def test_a_request_takes_nothing_until_all_its_amounts_fit(llm):
    llm.use({"requests": 1, "tokens": 90})
    _, ticket, _ = llm.change("acquire", {"requests": 1, "tokens": 20})
    llm.at(3_000)
    assert llm.read("usage") == [("", {"requests": 0, "tokens": 90}, {"requests": 1, "tokens": 20})]
    assert llm.read("available") == {"requests": 0, "tokens": 0}
    llm.at(3_001)
    assert states(llm, ticket) == "granted"
    assert llm.read("available") == {"requests": 1, "tokens": 80}


def test_a_request_for_another_quota_does_not_overtake(llm):
    llm.use({"tokens": 100})
    llm.change("acquire", {"tokens": 1})
    assert llm.change("acquire", {"requests": 1}, "", False) == (False, None, 3_001)


def test_resizing_keeps_the_quotas_that_stay(llm):
    old = llm.use({"requests": 1, "tokens": 50})
    _, claimed, _ = llm.change("acquire", {"requests": 1, "tokens": 40})
    _, needs_requests, _ = llm.change("acquire", {"requests": 1})
    _, needs_tokens, _ = llm.change("acquire", {"tokens": 10})
    assert llm.change("resize", {"tokens": (100, 3), "images": (5, 1)}) == QUOTAS
    assert states(llm, claimed, needs_requests, needs_tokens) == "granted gone granted"
    llm.change("resize", QUOTAS)
    llm.change("report", claimed)
    llm.use({"requests": 2})
    llm.change("settle", old, 0)
    llm.at(1)
    assert llm.read("available") == {"requests": 0, "tokens": 50}


def test_a_waiter_for_the_only_quota_is_not_served_by_named_ones(ann):
    ann.use(10)
    _, ticket, _ = ann.change("acquire", 10)
    ann.change("resize", QUOTAS)
    assert states(ann, ticket) == "gone"


def test_a_single_rate_does_not_replace_named_quotas(llm):
    with pytest.raises(InvalidArguments, match="has named quotas"):
        llm.change("resize", 10, 1)
    assert llm.read("limit") == QUOTAS


@pytest.mark.parametrize(
    ("method", "arguments", "message"),
    [
        ("acquire", (0,), "acquire: amount must be a positive integer, not 0"),
        ("acquire", (1, 7), "acquire: key must be text, not 7"),
        ("estimate", ({"a": 1}, ""), "estimate: amount must be a positive integer, not dict"),
        ("resize", (QUOTAS,), "resize(rate, period_s) takes 2 arguments, 1 was given"),
        ("configure", (QUOTAS, None), "configure: rate must be a positive integer, not dict"),
    ],
)
def test_the_previous_level_rejects_new_arguments_as_it_always_did(log, method, arguments, message):
    log.append(encode_raise(Feature.SEVERAL_QUOTAS - 1, ()))
    ann = Caller(log)
    ann.change("configure", 10, 1)
    with pytest.raises(InvalidArguments) as raised:
        ann.change(method, *arguments)
    assert str(raised.value) == message
    assert ann.change("acquire") == (True, 1, None)


# -- settling ----------------------------------------------------------------------------------


def test_only_the_first_settlement_counts(ann, log):
    first, second = ann.use(5), ann.use(5)
    _, waiter, _ = ann.change("acquire", 3)
    for caller in (ann, Caller(log)):
        caller.change("settle", first, 2)
        ann.at(1)
    assert states(ann, waiter) == "granted"
    for used in (7, 7, 0):
        ann.change("settle", second, used)
    assert ann.read("usage") == [("", 2 + 3 + 7, 0)]


def test_a_late_refund_takes_nothing_from_later_grants(ann):
    early = ann.use(10)
    ann.at(1_001)
    ann.use(10)
    ann.change("settle", early, 0)
    assert ann.read("available") == 0


def test_a_longer_period_does_not_revive_a_late_refund(ann):
    early = ann.use(10)
    ann.at(1_001)
    ann.change("resize", 10, 60)
    ann.use(10)
    ann.log.replica = ann.twin()
    ann.change("settle", early, 0)
    assert ann.read("available") == 0


def test_a_refund_leaves_later_grants_their_whole_period(ann):
    early = ann.use(5)
    ann.at(500)
    ann.use(5)
    ann.change("settle", early, 0)
    ann.at(1_500)
    assert ann.read("available") == 5


def test_an_extra_charge_counts_for_a_period_from_its_settlement(ann):
    receipt = ann.use(10)
    ann.at(5_000)
    ann.change("settle", receipt, 35)
    assert ann.change("acquire", 1, "", False) == (False, None, 1_001)
    ann.at(6_001)
    assert ann.read("available") == 10


def test_another_process_can_settle_before_the_report_arrives(ann, log):
    _, ticket, receipt = ann.change("acquire", 10)
    Caller(log).change("settle", receipt, 4)
    ann.change("report", ticket)
    assert ann.read("usage") == [("", 4, 0)]


def test_a_grant_of_a_retired_limiter_does_not_affect_its_successor(ann):
    old = ann.use(10)
    ann.send((REGISTRY, "retire", ("x",)))
    ann.change("configure", 10, 1)
    new = ann.use(10)
    assert old[0] == new[0], "the ticket is reused"
    for used in (0, 20):
        with pytest.raises(NotHeld):
            ann.change("settle", old, used)
    ann.change("settle", new, 4)
    assert ann.read("available") == 6


def test_a_grant_that_a_restore_lost_refunds_nothing_and_settles_no_other():
    before, after = Context(Position(2, 5), 0), Context(Position(EPOCH, 1), 0)
    lost, restored = RateLimiter(), RateLimiter()
    lost.configure(before, 10, 1)
    restored.restore(lost.snapshot())
    old, new = lost.acquire(before, 10)[2], restored.acquire(after, 10)[2]
    restored.settle(after, old, 0)
    assert restored.available() == 0
    restored.settle(after, new, 4)
    assert restored.available() == 6


def test_settlements_take_bounded_space_and_forgotten_ones_refund_nothing(ann, monkeypatch):
    monkeypatch.setattr(rate_quota, "_TICKETS_PER_ROW", 2)
    monkeypatch.setattr(rate_quota, "_MAX_SETTLED_ROWS", 2)
    ann.change("resize", 100, 1)
    receipts = [ann.use(2) for _ in range(10)]
    for receipt in receipts * 2:
        ann.change("settle", receipt, 1)
        ann.at(0)
    assert ann.read("available") == 90
    _, rows = ann.replica.standard("x", RateLimiter).snapshot()[-1]["settled"]
    assert len(rows) == 2


def test_unsettled_grants_leave_nothing_behind(ann):
    for _ in range(10):
        ann.use(1)
    ann.at(1_001)
    limiter = ann.replica.standard("x", RateLimiter)
    assert list(limiter.snapshot()[-1]) == ["created"]
    assert run_steps(limiter.weighing()) == 0


@pytest.mark.parametrize("seed", range(20))
def test_refunds_never_free_what_another_grant_still_needs(ann, seed):
    """Reports are late and out of order, so a refund often comes from another grant's row."""
    random, claimed, used = Random(seed), {}, {}
    ann.change("resize", 1_000, 1)
    for _ in range(150):
        ann.at(now := ann.log.stamp + random.randrange(100))
        amount = random.randint(1, 9)
        claimed[ann.change("acquire", amount)[2]] = amount
        if random.random() < 0.9:
            receipt = random.choice(list(claimed))
            ann.change("report", receipt[0])
            used[receipt] = now, claimed.pop(receipt)
        if used and random.random() < 0.5:
            receipt = random.choice(list(used)[-10:])
            ann.change("settle", receipt, 0)
            del used[receipt]
        needed = sum(amount for used_at, amount in used.values() if now <= used_at + 1_000)
        assert 1_000 - ann.read("available") >= needed + sum(claimed.values())


# -- pausing -----------------------------------------------------------------------------------


def test_overlapping_pauses_end_at_the_latest_time_and_keep_the_order(ann):
    for duration_s in (2, 5, 1, 0):
        ann.change("pause", duration_s)
    ann.change("pause", 3, "")
    tickets = [ann.change("acquire", amount)[1] for amount in (4, 9, 1)]
    assert ann.change("acquire", 1, "bob", False) == (False, None, 5_001)
    ann.at(5_000)
    assert states(ann, *tickets) == "waiting waiting waiting"
    assert ann.replica.due() == 5_001
    ann.at(5_001)
    assert states(ann, *tickets) == "granted waiting waiting"
    assert ann.read("pauses") == []


def test_a_paused_key_stops_no_other_and_outlasts_a_shorter_pause_of_all(ann):
    ann.log.append(encode_clock(86_400_000, SEED))
    ann.change("pause", 5, "")
    ann.use(1, "bob")
    ann.change("pause", 1)
    assert ann.read("pauses") == [
        (None, datetime(1970, 1, 2, 0, 0, 1, 1_000, UTC)),
        ("", datetime(1970, 1, 2, 0, 0, 5, 1_000, UTC)),
    ]
    _, ticket, _ = ann.change("acquire")
    ann.at(5_000)
    assert (states(ann, ticket), ann.read("available", "bob")) == ("waiting", 10)
    ann.at(5_001)
    assert states(ann, ticket) == "granted"


def test_resuming_ends_only_the_named_pause(ann):
    ann.change("pause", 3_600)
    ann.change("pause", 3_600, 7)
    tickets = [ann.change("acquire", 1, key)[1] for key in ("", 7)]
    assert [ann.change("resume"), ann.change("resume")] == [True, False]
    assert states(ann, *tickets) == "granted waiting"
    ann.change("resume", 7)
    ann.at(1)
    assert states(ann, *tickets) == "granted granted"


def test_a_request_for_nothing_never_waits_and_can_be_charged(ann):
    ann.use(10)
    ann.change("acquire", 1)
    ann.change("pause", 5)
    receipt = ann.use(0)
    for _ in range(2):
        ann.change("settle", receipt, 3)
    assert ann.read("usage") == [("", 13, 1)]


# -- keys --------------------------------------------------------------------------------------


def test_keys_of_different_types_are_separate(ann):
    keys = ["7", -3, 7, 10, ALL_KEYS, stored_key(7), UUID(int=7)]
    for amount, key in enumerate(keys, 1):
        ann.use(amount, key)
    ann.at(1)
    assert ann.read("usage") == [(key, amount, 0) for amount, key in enumerate(keys, 1)]


def test_a_full_island_rejects_only_a_new_key_among_many(ann):
    ann.send((REGISTRY, "set_quota", (1,)))
    ann.log.append(encode_full(1, True))
    idle = ann.use(0, "idle")
    for key in range(1_001):
        ann.use(1, key)
    for call in (("acquire", 1, "new"), ("acquire", 0, "new"), ("pause", 1, "new")):
        with pytest.raises(IslandFull):
            ann.change(*call)
    ann.use(1)
    ann.use(1, 5)
    ann.change("settle", idle, 3)
    ann.change("pause", 1, 5)
    ann.change("pause", 1)
    assert len(ann.read("usage")) == 1_003
    assert run_steps(ann.replica.standard("x", RateLimiter).weighing()) > 100_000


# -- restarts ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("source", "counts"),
    [
        ((b"new process", b"boot", b"machine"), True),
        ((b"new process", b"new boot", b"machine"), True),
        ((b"new process", b"boot", b"new container"), True),
        ((b"process", b"boot", b"machine"), False),
        ((b"new process", b"other boot", b"other machine"), False),
        ((b"new process",), False),
        ((), False),
    ],
)
def test_only_a_restart_on_the_same_machine_counts_in_full(ann, source, counts):
    ann.log.append(encode_clock(0, SEED, (b"process", b"boot", b"machine")))
    ann.use(10)
    ann.change("pause", 20)
    ann.log.replica = ann.twin()
    ann.log.append(encode_clock(20_000, SEED, source))
    assert ann.read("available") == 0, "the log's clock may have lagged behind the leader's"
    ann.at(51)
    assert ann.read("available") == (10 if counts else 0)


@pytest.mark.parametrize("is_undone_before", [False, True])
def test_a_restart_does_not_count_a_corrected_setback_as_downtime(ann, is_undone_before):
    process, restarted = (b"process", b"boot"), (b"new process", b"boot")
    ann.log.append(encode_clock(50_000, SEED, process))
    ann.use(10)
    ann.log.append(encode_clock(0, SEED, process))
    if is_undone_before:
        ann.log.append(encode_clock(50_000, SEED, process))
    ann.log.append(encode_clock(50_000, SEED, restarted))
    assert ann.read("available") == 0
    ann.log.append(encode_clock(52_000, SEED, process))
    assert ann.read("available") == 10
