"""How far a run is, in `runs ls` and `runs show`."""

import json
import os
import re
from datetime import UTC, datetime, timedelta

import pytest

from paxos_ray import Limit, RunStep, StepAttempt
from paxos_ray.cli.commands.run_output import totals_by_name
from paxos_ray.cli.ui import timeline
from tests.cli.batches import HOSTILE, Batch, start
from tests.durable import outside
from tests.support.soon import SOON_S, until

START = datetime(2026, 1, 1, tzinfo=UTC)
PLACE = f"in process {os.getpid()} on local"


@pytest.fixture
def batches(shop):
    yield shop.actors("batches", Batch, hosts=1)
    outside.reset()


@pytest.fixture
def command(batches, program):
    return lambda command, *words: program("runs", command, "shop", "batches", *words).out


def test_a_summary_comes_first_and_only_problems_and_running_steps_follow(batches, command):
    run = start(batches, [*(f"{n}.txt" for n in range(30)), "bad", "busy", "slow"])
    until(lambda: sum(each.state == "running" for each in run.steps()) == 1)
    _, *lines, _, _ = re.sub(r".* UTC  |, id .*", "", command("show", "a", "r")).splitlines()
    assert lines.pop(4).startswith("start: score_all(")
    assert lines == [
        "code: version 1",
        "Step   Done  Running  Waiting  Failed  Cancelled  Typical time",
        "score    30        1        1       1          0          0 ms",
        "latest output: 'begun'",
        f"step score 'bad', failed after 0 ms {PLACE}: ValueError: cannot read bad",
        f"step score 'busy', failed after 0 ms {PLACE}, to be tried again: "
        "ValueError: cannot read busy",
        f"step score 'slow', running {PLACE}",
        "  --all lists 30 more",
    ]
    assert command("show", "a", "r", "--all").count("  step score ") == 33
    shown = json.loads(command("show", "a", "r", "--json"))
    assert (len(shown["steps"]), shown["steps"][-1]["label"]) == (33, "slow")
    assert (shown["summary"][0]["done"], shown["summary"][0]["typical_time_s"]) == (30, 0)
    assert shown["status"]["latest_output"] == {"value": "begun"}


def test_steps_that_wait_for_a_limit_are_no_problems(shop, batches, command):
    shop.actors("batches", limits={"model": Limit(at_once=1)})
    run = batches["a"].score_in_turn.options(run_id="r").start(["slow", "b", "c"])
    until(lambda: sum(each.is_waiting for each in run.steps()) == 2)
    assert "score     0        1        2       0" in command("show", "a", "r")
    assert command("show", "a", "r").count("  step score ") == 1
    assert "step score 'c', waiting for its limit\n" in command("show", "a", "r", "--all")
    *_, row = timeline.rows_of(run.history())
    assert (row.label, row.tone, row.bars[0].state) == ("c", "accent", "wait")


def test_many_problems_do_not_hide_a_failure(batches, command):
    start(batches, [*(f"flaky {n}" for n in range(30)), "bad"]).result(SOON_S)
    shown = command("show", "a", "r")
    assert shown.count("  step score ") == 20 and "step score 'bad', failed" in shown
    assert "--all lists 11 more, 11 of them with problems" in shown


def test_labels_and_output_stay_text(batches, command):
    start(batches, [HOSTILE], HOSTILE).result(SOON_S)
    assert command("ls").endswith(f"\t\t{HOSTILE!r}\tversion 1\n")
    assert command("show", "a", "r", "--all").count(repr(HOSTILE)) == 4  # twice in the start
    assert json.loads(command("ls", "--json"))["latest_output"] == {"value": HOSTILE}


def test_the_typical_time_is_the_median_and_many_names_share_a_row():
    def completed(name, seconds):
        attempt = StepAttempt(START, START + timedelta(seconds=seconds), "completed")
        return RunStep("", name, [attempt])

    steps = [completed("a", seconds) for seconds in (100, 1, 2)]
    steps += [completed(f"call {number}", 1) for number in range(9)]
    first, rest = totals_by_name(steps, most=2)
    assert (first.typical_time.seconds, first.longest_time.seconds) == (2, 100)
    assert (rest.name, rest.done) == ("(9 other names)", 9)
