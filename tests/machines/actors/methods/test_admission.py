"""Which runs and steps wait for a limit, in which order, and what the status says about it."""

import pytest

from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.limit_rows import LimitUse, PermitRow
from paxos_ray.machines.actors.schema.run_rows import (
    CANCELLED,
    COMPLETED,
    CONTINUED,
    FAILED,
    OFFER,
    PAUSED,
    QUEUED,
    RESUME_RUN,
    RUNNING,
    WAITING,
)
from paxos_ray.machines.actors.schema.step_rows import ASK, ASKED, CLAIMED, SAVE, StepOrder
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.standard.rate_clock import ClockJump, RateClock
from tests.machines.actors.methods.played import Run, handled_by

MINUTE = 60_000


def limit(group, max_runs=None, is_declared=False, **limits):
    group.change("set_bounds", max_runs, limits, is_declared)


def ask_for(run, permit, name="gpu", step="step", begun=(), ended=(), orders=(), **flags):
    """Commit a `PermitRow`, and return the rejections."""
    row = tuple(PermitRow(slot_of(run.key), *run.name, step, name, permit, **flags))
    permits = [row], list(begun), list(ended)
    return run.group.commit(run.key, [run.row(WAITING, orders=orders)], permits=permits)


def takes(run, permit, **options):
    return not any(ask_for(run, permit, **options))


def report(group, begun=(), ended=()):
    group.commit("sa", permits=([], list(begun), list(ended)))


def offers(*runs):
    return [run.mail.count((OFFER, b"step")) for run in runs]


def use(group):
    return LimitUse(*group.summary("limits")["gpu"])


def of(tenant, priority=0):
    return {"attributes": (tenant, priority, None)}


def test_runs_start_by_priority_and_then_by_the_turns_of_tenants(group):
    assert group.ask("held_runs", ["sa"]) is None
    limit(group, 1)
    running = group.begin("first")
    lanes = [("x", 1), ("y", 0), ("y", 0), ("x", 0), (None, 0), ("x", 0), ("y", -1)]
    runs = [group.begin(str(n), **of(*lane)) for n, lane in enumerate(lanes)]
    assert group.summary("max_runs") == (1, 0, 1, 0, 7)
    assert group.summary("runs") == {QUEUED: 7, RUNNING: 1}
    assert len(group.ask("runs", [QUEUED], 99, 99)) == 7
    assert group.ask("held_runs", ["sfirst", "s0", "sx"]) == ["s0"]
    for expected in (6, 1, 3, 4, 2, 5, 0):
        running.to(COMPLETED).change("delete_run")
        running = runs[expected]
        assert (running.state, running.mail) == (RUNNING, [(RESUME_RUN, b"")])
        assert group.summary("runs")[RUNNING] == 1
        group.take_mail(running.key)
    running.to(COMPLETED).change("delete_run")
    assert group.summary("size") == 0


@pytest.mark.parametrize("tenant", ["t", None])
def test_a_tenant_at_its_bound_is_passed_over(group, tenant):
    limit(group, (0, 0, MINUTE, 1, 0, MINUTE))
    other = group.begin("other", **of("u"))
    runs = [group.begin(key, **of(tenant)) for key in "abc"]
    assert other.state == runs[0].state == group.begin("new", **of("v")).state == RUNNING
    assert runs[1].record.note == "the limit max_runs; its tenant has reached its own bound"
    limit(group, (0, 0, MINUTE, 2, 0, MINUTE))
    assert [run.state for run in runs] == [RUNNING, RUNNING, QUEUED]
    runs[0].to(FAILED)
    assert runs[2].state == RUNNING


def test_stopped_admission_lets_only_handlers_and_awaited_runs_start(new_group):
    group = new_group(**handled_by("mend"))
    limit(group, gpu=(1, 0, MINUTE))
    failing = group.begin("a")
    assert group.change("stop_admission", "unknown", True) == ["gpu"]
    for name in ("", "gpu"):
        assert group.change("stop_admission", name, True) is None
    assert not takes(failing, "1")
    waiting, awaited = group.begin("b"), group.begin("c")
    assert all(run.record.note.endswith("admission is stopped") for run in (failing, waiting))
    assert group.summary("limit_details") == {"": (0, 0, True), "gpu": ((1, 0, MINUTE), 0, True)}
    failing.to(FAILED)
    group.change("admit_runs", ["sc"])
    assert Run(group, "sa", "failure-jobs-4").begin().state == awaited.state == RUNNING
    assert waiting.state == QUEUED
    group.change("stop_admission", "", False)
    assert waiting.state == RUNNING
    limit(group, gpu=None)
    limit(group, gpu=(1, 0, MINUTE))
    assert takes(waiting, "2")


def test_a_run_says_that_paused_runs_fill_the_limit(group):
    limit(group, 2)
    first, second, waiting = (group.begin(key) for key in "abc")
    first.to(PAUSED)
    assert waiting.record.note == "the limit max_runs"
    second.to(PAUSED, note="ValueError: why")
    assert waiting.record.note.endswith("such as 'r' of the actor 'b': ValueError: why")


@pytest.mark.parametrize("tenant", [None, "t", ""])
def test_parents_that_fill_the_limit_and_wait_for_it_are_reported(new_group, group, tenant):
    limit(group, 4 if tenant is None else (0, 0, MINUTE, 4, 0, MINUTE))
    other = new_group("others")
    parents = [group.begin(key, **of(tenant or None)) for key in "abcd"]
    group.begin("unrelated", **of("u"))
    for parent in parents:
        assert group.summary("blockage") is None
        group.wait(1)
        between = other.begin(parent.key, parent=parent.as_parent)
        other.start(parent.key, "ended", parent=parent.as_parent)
        other.take_mail(between.key)
        group.begin(parent.key, "child", parent=between.as_parent)
    examples = [(key, "r", f"s{key}", "child") for key in ("sa", "sb", "sc")]
    group.begin("beyond", **of(tenant or None))
    group.change("admit_runs", ["sbeyond"])
    assert group.summary("blockage") == (4, examples, group.now_ms)
    assert group.summary("blocked_tenant") == tenant
    Run(group, "ssa", "child").to(CANCELLED)
    assert group.summary("blockage") is None


def test_a_guest_passes_the_limit_while_its_owner_has_a_place(new_group, group):
    def invite(key, parent):
        start = key, "r", "work", b"", b"", True
        group.change("in_parents_place", parent.as_parent, "actors.start_run", start)
        return Run(group, key, "r")

    limit(group, 1)
    owner = group.begin("owner")
    between = new_group("others").begin("between", parent=owner.as_parent)
    guest = invite("sa", between).begin()
    assert guest.state == RUNNING
    assert group.begin("b").state == QUEUED
    other = invite("sb", owner)
    assert other.state == RUNNING
    guest.to(FAILED)
    ahead = group.begin("a", "ahead")
    assert ahead.state == QUEUED
    guest.change("retry_run")
    assert ahead.state == RUNNING
    ahead.to(COMPLETED)
    owner.to(FAILED).change("retry_run")
    assert guest.begin().state == owner.begin().state == QUEUED
    other.to(COMPLETED)
    assert guest.state == owner.state == RUNNING
    assert group.begin("b", "later").state == QUEUED


def test_the_run_of_a_call_is_admitted_under_the_tenant_of_its_parent(group):
    limit(group, (0, 0, MINUTE, 1, 0, MINUTE))
    parent = group.begin("parent", **of("t"))
    called = Run(group, "sa", "r")
    adoption = "jobs", "actors.adopt_run", (parent.as_parent, *called.name), 0, 0
    group.commit("sa", [called.row(RUNNING)], messages=[adoption])
    assert called.state == QUEUED
    late, waiting = group.begin("late"), group.begin("waiting")
    group.change("adopt_run", parent.as_parent, *late.name)
    parent.to(COMPLETED)
    assert (waiting.state, called.state) == (RUNNING, QUEUED)


def test_an_offer_reserves_capacity_for_the_first_step_that_waits(group):
    limit(group, gpu=(1, 0, MINUTE))
    runs = a, b, c, d = [group.begin(key) for key in "abcd"]
    assert takes(a, "1")
    assert ask_for(c, "2") == (["2"], [], [])
    ask_for(b, "")
    assert group.ask("queued_actors", "gpu", ["sa", "sb", "sc"]) == ["sb", "sc"]
    assert group.ask("queued_actors", "cpu", ["sb"]) == []
    assert not takes(d, "3", ended=["1"])
    assert (offers(*runs), use(group)) == ([0, 0, 1, 0], (1, 0, 0, 0, 3))
    assert group.ask("queued_actors", "gpu", ["sb"]) == []
    assert not takes(b, "4")
    group.replace_host()
    assert offers(*runs) == [0, 0, 2, 0]
    ask_for(c, "", name="")
    assert offers(*runs) == [0, 1, 2, 0]
    assert takes(b, "5")
    assert not takes(a, "6", is_resumed=True)
    report(group, ended=["5"])
    assert offers(*runs) == [1, 1, 2, 0]
    a.to(PAUSED)
    assert offers(*runs) == [1, 1, 2, 1]
    d.to(CONTINUED)
    assert use(group).waiting == 0


def test_steps_are_served_by_priority_and_turn_and_keep_a_turn_that_they_could_not_use(group):
    limit(group, gpu=(1, 0, MINUTE))
    lanes = [("x", 0), ("y", 0), ("y", 0), ("x", 0), ("z", -1)]
    runs = [group.begin(str(n), **of(*lane)) for n, lane in enumerate(lanes)]
    assert [takes(run, run.key) for run in runs[:4]] == [True, False, False, False]
    assert takes(runs[4], "urgent", ended=["s0"])
    report(group, ended=["urgent"])
    assert takes(runs[0], "resumed", is_resumed=True)
    assert not takes(runs[1], "lost")
    report(group, ended=["resumed"])
    assert offers(*runs) == [0, 2, 0, 0, 0]
    assert takes(runs[1], "1")
    assert takes(runs[3], "3", ended=["1"])


def test_the_steps_of_a_removed_limit_find_that_out(group):
    limit(group, gpu=(1, 0, MINUTE), cpu=(1, 0, MINUTE))
    first, second = group.begin("a"), group.begin("b")
    assert takes(first, "1") and not takes(second, "2")
    limit(group, gpu=None)
    assert offers(second) == [1]
    assert ask_for(second, "3") == ([], ["3"], ["cpu"])
    limit(group, gpu=(1, 0, MINUTE))
    assert use(group) == (1, 0, 1, 0, 0)


def test_a_permit_outlives_its_host_until_that_is_seen_to_be_gone(group):
    limit(group, gpu=(1, 5, MINUTE))
    assert takes(group.begin("a"), "1")
    host = group.host
    group.change("free_permits", host)
    assert group.summary("departed") is None
    group.replace_host()
    assert (group.summary("departed"), use(group)) == ([host], (1, 5, 1, 1, 0))
    group.change("free_permits", host)
    assert (group.summary("departed"), use(group)) == (None, (1, 5, 0, 1, 0))
    assert group.shop.replica.due() == MINUTE + 1_000
    limit(group, gpu=None)
    limit(group, gpu=(1, 5, MINUTE))
    assert use(group).last_minute == 0


@pytest.mark.parametrize("end", ["finished", "lost", "forgotten", "never claimed"])
def test_a_detached_attempt_has_its_permit_while_its_function_may_run(group, end):
    limit(group, gpu=(1, 5, MINUTE))
    run = group.begin("a")
    name = "sa", "r", "x", 1
    for tag in "xy":
        orders = tuple(StepOrder(ASK, tag, 1)), tuple(StepOrder(SAVE, tag, 1, b"saved"))
        assert takes(run, f"{tag}-1", step=tag, orders=orders, is_detached=True) == (tag == "x")
    assert (group.summary("detached"), group.summary("departed")) == (1, None)
    assert run.ask("last_checkpoint", "y") == b"saved"
    if end == "never claimed":
        group.change("give_up_attempt", name, ASKED, b"why")
    group.change("claim_attempt", name, "p", "node", 1)
    if end == "finished":
        group.change("report_attempt", name, "p", 1, [], b"", b"result")
    elif end == "lost":
        group.change("give_up_attempt", name, CLAIMED, b"why")
    elif end == "forgotten":
        run.to(CANCELLED)
        assert use(group).running == 1
        group.change("forget_attempt", name)
    assert (use(group).running, use(group).last_minute) == (0, end != "never claimed")


@pytest.mark.parametrize("bounds", [(0, 2, 1_000, 0, 0, MINUTE), (0, 0, MINUTE, 0, 2, 1_000)])
def test_a_rate_counts_an_attempt_once_from_its_beginning(group, bounds):
    limit(group, gpu=bounds)
    runs = [group.begin(key, **of("t")) for key in "abcde"]
    assert [takes(run, run.key) for run in runs] == [True, True, False, False, False]
    group.wait(5_000)
    report(group, begun=["sa", "sa", "sb"])
    assert use(group) == (0, 0, 2, 0, 3)
    assert group.summary("limit_details") == {"gpu": (bounds, bounds[1], False)}
    group.wait(1_000)
    assert not any(offers(*runs))
    group.wait(1)
    assert offers(*runs) == [0, 0, 1, 1, 0]


def test_a_program_that_restarts_does_not_undo_an_operators_limit(group):
    for at_once, is_declared, expected in [(2, True, 2), (5, False, 5), (2, True, 5), (1, True, 1)]:
        limit(group, at_once, is_declared, gpu=(at_once, 0, MINUTE))
        assert use(group).at_once == group.summary("max_runs")[0] == expected
    limit(group, is_declared=True, gpu=None)
    assert group.summary("limits") is group.summary("limit_details") is None
    limit(group, is_declared=True, gpu=(1, 0, MINUTE))
    assert use(group).at_once == 1


def test_an_earlier_release_keeps_the_bounds_that_it_cannot_see(group):
    each = 7, 8, 9
    limit(
        group,
        (1, 2, MINUTE, *each),
        a=(1, 2, 3, *each),
        b=(1, 2, 3, *each),
        c=(1, 2, MINUTE, *each),
    )
    group.change(
        "set_limits", 5, {"a": (5, 0, MINUTE), "b": (5, 6, MINUTE), "c": (5, 0, MINUTE)}, False
    )
    assert {name: bounds for name, (bounds, _, _) in group.summary("limit_details").items()} == {
        "": (5, 2, MINUTE, *each),
        "a": (5, 2, 3, *each),
        "b": (5, 6, MINUTE, *each),
        "c": (5, 0, MINUTE, *each),
    }
    limit(group, a=(5, 0, 3))
    assert group.summary("limit_details")["a"] == ((5, 0, 3), 0, False)


def test_a_group_has_at_most_a_hundred_limits(group):
    limit(group, 1, **{str(n): (1, 0, MINUTE) for n in range(100)})
    with pytest.raises(InvalidArguments, match="at most 100"):
        limit(group, gpu=(1, 0, MINUTE))
    limit(group, gpu=(1, 0, MINUTE), **{"0": None})
    assert len(group.summary("limits")) == 100


@pytest.mark.parametrize(
    ("level", "period_ms", "row_ms"),
    [(LEVEL, 1_000, 20), (LEVEL, 1_001, 21), (17, MINUTE, 1), (17, MINUTE + 1, 60)],
)
def test_starts_share_a_row_within_a_part_of_the_period(new_group, level, period_ms, row_ms):
    group = new_group(level=level)
    limit(group, (0, 9, period_ms, 0, 0, MINUTE))
    for key, ms in (("a", row_ms), ("b", row_ms - 1), ("c", 1)):
        group.wait(ms)
        group.begin(key)
    assert group.shop.replica.due() == 2 * row_ms - 1 + period_ms + 1_000


def test_a_permit_that_is_given_again_frees_its_former_limit(group):
    limit(group, gpu=(1, 0, MINUTE), cpu=(1, 0, MINUTE))
    first, second = group.begin("a"), group.begin("b")
    assert takes(first, "1") and not takes(second, "2")
    assert takes(first, "1", name="cpu")
    assert offers(second) == [1]


def test_the_clock_of_rates_forgets_a_setback_after_a_day():
    assert RateClock().after_jump(ClockJump(-MINUTE, 5)) == (0, 0, 0)
    back = RateClock(7).after_jump(ClockJump(-MINUTE - 1, 5))
    assert back == (7, MINUTE + 1, 5)
    assert back.after_jump(ClockJump(3 * MINUTE, 86_400_004)) == (7 + MINUTE - 1, 0, 5)
    assert back.after_jump(ClockJump(3 * MINUTE, 86_400_005)) == (7 + 2 * MINUTE, 0, 5)
    assert [back.stamp_at(time_ms) for time_ms in (0, 9)] == [0, 2]


def test_a_run_that_gets_a_tenant_does_not_use_the_turn_of_its_former_lane(group):
    limit(group, 1)
    parent = group.begin("parent", **of("t"))
    adopted, first = group.begin("a"), group.begin("b")
    group.begin("c", **of("u"))
    group.change("adopt_run", parent.as_parent, *adopted.name)
    parent.to(COMPLETED)
    assert first.state == RUNNING


def test_the_steps_of_a_tenant_have_a_bound_of_their_own(group):
    limit(group, gpu=(0, 0, MINUTE, 1, 0, MINUTE))
    runs = [group.begin(str(n), **of(tenant)) for n, tenant in enumerate("xxy")]
    assert [takes(run, run.key) for run in runs] == [True, False, True]
