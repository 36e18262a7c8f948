"""The attempts at detached steps, whose processes the tests play."""

import pytest

from paxos_ray.machines.actors.schema.run_rows import COMPLETED, CONTINUED, FAILED, RUNNING
from paxos_ray.machines.actors.schema.step_rows import (
    ASK,
    ASKED,
    CLAIMED,
    CLEAR,
    DROP,
    END,
    FINISHED,
    IN_USE,
    MISSING,
    REPLACE,
    RESET,
    SAVE,
    STOP,
    AttemptView,
    StepOrder,
    digest_in,
)

FIRST = "sa", "r", "tag", 1
SECOND = "sa", "r", "tag", 2


@pytest.fixture
def run(group):
    """One that has asked for its `FIRST` attempt."""
    return order(group.begin("a"), ASK)


def order(run, action, number=1, payload=b"reset", tag="tag"):
    fields = StepOrder(action, tag, number, payload, "train:digest:0", "1 GPU", grace_ms=77)
    return run.to(RUNNING, orders=(tuple(fields),))


def view(group, name=FIRST):
    return AttemptView.parse(group.ask("attempt", name))


def claim(group, name=FIRST, claimant="p"):
    return AttemptView.parse(group.change("claim_attempt", name, claimant, "node", 12)).record


def report(group, number, output=(), checkpoint=b"", outcome=b"", claimant="p"):
    group.change("report_attempt", FIRST, claimant, number, list(output), checkpoint, outcome)


def phase(run):
    return run.record.note.removeprefix("; detached: ")


def test_the_status_says_what_an_attempt_waits_for(group, run):
    assert view(group) == (
        ("train:digest:0", "1 GPU", 77, group.now_ms, ASKED, "", "", 0, 0, 0, False, b"", ""),
        0,
        [],
        False,
    )
    assert phase(run) == "starting"
    group.change("note_shortage", FIRST, IN_USE, "2 GPU")
    assert (phase(run), group.summary("without_node")) == ("waiting for resources (2 GPU)", None)
    group.change("note_shortage", FIRST, MISSING, "2 GPU")
    assert phase(run) == "waiting for a node with 2 GPU"
    assert group.summary("without_node") == (1, FIRST, view(group).record)
    claimed = claim(group)
    group.change("note_shortage", FIRST, MISSING, "3 GPU")
    assert (phase(run), view(group).record) == ("running in process 12 on node", claimed)
    order(order(run, REPLACE), ASK, 2)
    assert phase(run) == (
        "1 stopping in process 12 on node; 1 waiting for the former attempt's process to end"
    )
    assert (view(group).earlier, view(group, SECOND).earlier) == ([], [1])
    assert "process 12" in phase(order(run, ASK, tag="x"))
    assert phase(order(run, ASK, tag="y")).startswith("2 starting; 1 stopping; 1 waiting")
    assert group.summary("detached") == len(group.ask("attempts", ["sa", "r"])) == 4
    assert group.ask("attempts", ["sa", "other"]) == []


def test_only_the_next_report_of_the_claimant_counts(group, run):
    report(group, 1, [b"unclaimed"])
    assert claim(group) == claim(group, claimant="q")
    for claimant in "oq":
        report(group, 1, [b"stranger"], claimant=claimant)
        group.change("note_drain", FIRST, claimant)
    report(group, 2, [b"early"])
    report(group, 1, [b"1"], b"checkpoint")
    report(group, 1, [b"repeated"])
    report(group, 2, [b"2"], outcome=b"result")
    report(group, 3, [b"late"])
    for state in (CLAIMED, FINISHED):
        group.change("give_up_attempt", FIRST, state, b"why")
    group.change("forget_attempt", FIRST)
    record = view(group).record
    assert (record.state, record.outcome, record.shortage) == (FINISHED, b"result", "")
    assert (run.page(True).rows, run.record.outputs, phase(run)) == ([b"1", b"2"], 2, "ended")
    assert run.ask("last_checkpoint", "tag") == b"checkpoint"
    size = group.summary("size")
    order(order(run, DROP), CLEAR)
    assert size - group.summary("size") == 2 * 600 + len(b"result" + b"checkpoint")
    assert group.ask("summary").keys().isdisjoint(("detached", "without_node", "dying", "failures"))


@pytest.mark.parametrize("action", [STOP, REPLACE])
def test_a_stopped_attempt_stays_until_its_process_is_gone(group, run, action):
    claim(group)
    group.wait(1)
    order(run, action)
    stop_ms = group.now_ms + 77
    group.wait(5)
    order(run, action)
    report(group, 1, [b"unwanted"], b"checkpoint")
    record = view(group).record
    assert (record.stop_ms, record.is_replaced) == (stop_ms, action == REPLACE)
    assert not (run.record.outputs or run.ask("last_checkpoint", "tag"))
    if action == STOP:
        group.change("forget_attempt", FIRST)
    else:
        group.change("give_up_attempt", FIRST, CLAIMED, b"why")
    order(order(run, ASK, 2), action, 2)
    assert group.ask("attempts", []) == []


@pytest.mark.parametrize("checkpoint", [b"", b"checkpoint"])
def test_output_is_reset_once_unless_the_step_has_a_checkpoint(group, run, checkpoint):
    claim(group)
    report(group, 1, [b"1"], checkpoint)
    report(group, 2)
    order(order(run, ASK, 2), ASK, 3)
    order(run, RESET, payload=b"again")
    assert run.page(True).rows == ([b"1"] if checkpoint else [b"1", b"reset", b"again"])


@pytest.mark.parametrize("end", [FAILED, COMPLETED, CONTINUED])
def test_only_a_failed_run_keeps_its_checkpoints_and_callees(group, run, end):
    def callees(*after):
        return [(row[-1], is_given_up) for row, is_given_up in run.ask("step_callees", list(after))]

    claim(group)
    order(run, SAVE, payload=b"saved")
    one, two, three = (("jobs", "sb", id) for id in "123")
    group.change("note_callees", FIRST, "p", [one, two, three], [two])
    group.change("note_callees", FIRST, "q", [two], [])
    assert callees() == [("1", False), ("3", False)]
    assert callees(FIRST + one) == [("3", False)]
    run.to(end)
    assert view(group).record.stop_ms
    assert run.ask("last_checkpoint", "tag") == (b"saved" if end == FAILED else b"")
    assert callees() == ([("1", True), ("3", True)] if end == FAILED else [])
    group.change("note_callees", FIRST, "p", [two], [])
    assert bool(callees()) == (end != COMPLETED)
    if end == CONTINUED:
        order(run, CLEAR)
        assert callees() == []


@pytest.mark.parametrize("end", [SAVE, CLEAR, END, FAILED])
def test_three_deaths_without_progress_raise_an_alarm(group, run, end):
    for number in (1, 2, 3, 4):
        order(run, ASK, number)
        group.change("give_up_attempt", (*FIRST[:3], number), ASKED, b"why")
        assert bool(group.summary("dying")) == (number >= 3)
    assert group.summary("dying") == (1, "sa", "r", ("train:digest:0", 4, digest_in(b"")))
    if end == FAILED:
        run.to(FAILED)
    else:
        order(run, end)
    assert group.summary("dying") is None
