"""The commands, alarms and metrics of runs, on an island in this process."""

import json
import os
import re
import shlex
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import pytest

import paxos_ray
from paxos_ray.cli.commands import runs
from paxos_ray.cli.ui.runs import _outcome
from paxos_ray.coordinator.maintenance import metrics
from paxos_ray.durable import activity
from paxos_ray.durable.status import alarms_of
from paxos_ray.island.viewer import Viewer
from paxos_ray.machines.actors.runs import journals
from paxos_ray.machines.actors.schema.run_rows import STATES
from tests.cli.refunds import Refund, reaches
from tests.durable import outside
from tests.support.soon import SOON_S, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError"),
]
PLACE = f"in process {os.getpid()} on local"


class Ticker:
    @paxos_ray.workflow
    async def tick(self, left: int) -> None:
        paxos_ray.context().emit("x" * 10_000)
        if left:
            paxos_ray.context().continue_as_new(left - 1)


class Changed(Refund):
    @paxos_ray.workflow
    async def request(self, amount: int) -> None:
        await paxos_ray.step(str, amount)


Changed.__name__ = Changed.__qualname__ = "Refund"


@pytest.fixture
def refunds(shop: Any) -> Iterator[Any]:
    yield shop.actors("refunds", Refund, hosts=1)
    outside.reset()


@pytest.fixture
def command(refunds: Any, program: Any) -> Any:
    return lambda command, *words: program("runs", command, "shop", "refunds", *words)


def summary(shop: Any) -> Any:
    return Viewer(shop).read("refunds", "actors.summary")


def alarms(shop: Any) -> list[str]:
    return [alarm.text for alarm in alarms_of("shop", "refunds", summary(shop), 0.5)]


def test_a_run_is_started_signalled_followed_shown_and_deleted(
    shop: Any, refunds: Any, command: Any
) -> None:
    assert command("start", "ann", "request", -30, "--exact", "--id", "r")[:2] == (0, "r\n")
    reaches(refunds.run("ann", "r"), "waiting")
    assert command("show", "ann", "r").out.endswith("waits for the signal 'approval'\n")
    shop.advance(180_000)
    assert command("signal", "ann", "r", "approval", "true", "--exact").code == 0
    assert command("follow", "ann", "r")[:2] == (0, "1\tpaying\n")
    assert command("follow", "ann", "r", "--after", 1)[:2] == (0, "")
    assert re.sub(r".* UTC  ", "", command("show", "ann", "r", "--all").out).splitlines() == [
        "run 'r' of refunds['ann'].request: completed, 2 completed steps, 1 output",
        "code: version 1",
        "Step  Done  Running  Waiting  Failed  Cancelled  Typical time",
        "abs      1        0        0       0          0          0 ms",
        "pay      1        0        0       0          0          0 ms",
        "latest output: 'paying'",
        "start: request(-30)",
        f"step abs, completed after 0 ms {PLACE}: 30",
        "signal approval, after 3 min: True",
        f"step pay, completed after 0 ms {PLACE}: Line(article='refund', count=-30)",
        "result: Line(article='refund', count=-30)",
    ]
    shown = json.loads(command("show", "ann", "r", "--json").out)
    assert (shown["steps"][0]["result"], shown["events"][1]["value"]) == ({"value": 30}, True)
    assert command("cancel", "ann", "r").out == "0\n"
    assert (command("delete", "ann", "r").code, refunds.runs()) == (0, [])


def test_a_start_can_join_the_open_run(command: Any) -> None:
    start = "start", "ann", "request", 30, "--exact", "--join"
    assert command(*start, "--id", "first")[:2] == command(*start)[:2] == (0, "first\n")


def test_a_start_can_join_only_a_queued_run(refunds: Any, command: Any) -> None:
    reaches(refunds["ann"].request.start(1), "waiting")
    start = "start", "ann", "request", 30, "--exact", "--join-queued"
    assert command(*start, "--id", "next")[:2] == command(*start)[:2] == (0, "next\n")
    assert command(*start, "--join").code == 2


def test_mistakes_have_their_exit_codes_and_change_nothing(refunds: Any, command: Any) -> None:
    run = reaches(refunds["ann"].request.options(run_id="r").start(1), "waiting")
    codes = {
        **{f"{name} ann other": 4 for name in ("show", "follow", "cancel", "retry", "delete")},
        **dict.fromkeys(("retry ann r", "delete ann r", "signal bob r approval"), 4),
        **dict.fromkeys(("start ann request 2 --id r", "start ann request", "start ann no"), 4),
        **dict.fromkeys(("ls --state done", "signal ann r approval false"), 2),
        "follow ann r --timeout 0.1": 5,
        "start ann request 1 --exact --id r --wait --timeout 0.1": 5,
    }
    assert {line: command(*line.split()).code for line in codes} == codes
    assert [each.state for each in refunds.runs()] == ["waiting"]
    assert command("cancel", "ann", run.id).out == "1\n"
    assert command("follow", "ann", run.id).code == 4


def test_runs_are_listed_by_state_in_pages(refunds: Any, command: Any, monkeypatch: Any) -> None:
    def keys(*options: object) -> list[int]:
        lines = command("ls", "--json", *options).out.splitlines()
        return [json.loads(line)["key"] for line in lines]

    monkeypatch.setattr("paxos_ray.island.bulk._PAGE_RUNS", 2)
    for key in range(1, 5):
        refunds[key].grant(1)
    reaches(refunds[5].request.start(1), "waiting")
    assert (keys(), keys("--after", 5, "--count", 3)) == ([5, 4, 3, 2, 1], [4, 3, 2])
    assert keys("--state", "waiting", "--state", "failed") == [5]
    assert command("ls", "--count", 1).out.endswith(
        "\twaits for the signal 'approval'\t\tversion 1\n"
    )
    assert tuple(runs.State) == STATES


def test_the_commands_and_the_page_say_that_output_was_dropped(
    shop: Any, program: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(journals, "MAX_RUN_BYTES", 25_000)
    run = shop.actors("tickers", Ticker)["a"].tick.start(4)
    run.result(SOON_S)
    names = "shop", "tickers", "a", run.id
    lines = map(json.loads, program("runs", "follow", *names, "--json").out.splitlines())
    assert [(line["offset"], line["dropped"]) for line in lines] == [(4, 3), (5, 0)]
    assert "skips offsets 1 to 3" in caplog.text
    assert "5 outputs (the oldest 3 were dropped)" in program("runs", "show", *names).out
    assert json.loads(program("runs", "show", *names, "--json").out)["dropped_outputs"] == 3
    assert "the oldest 3" in _outcome("tickers", run.history(), is_stopped=False).rows[0]


def test_a_failed_run_is_retried(shop: Any, command: Any) -> None:
    outside.faults.add("declined")
    start = "start", "ann", "grant", 3, "--id", "r", "--wait"
    for ran in (command(*start), command("follow", "ann", "r")):
        assert ran.code == 4 and "ValueError: declined" in ran.err
    outside.faults.clear()
    assert command("retry", "ann", "r").code == 0
    lines = command("follow", "ann", "r", "--json").out.splitlines()
    assert [json.loads(line)["is_reset"] for line in lines] == [False, True, False]
    assert (command(*start).out, alarms(shop)) == ("Line(article='refund', count='3')\n", [])


@pytest.mark.parametrize(("choice", "calls"), [("--new-keys", 2), ("--same-keys", 1)])
def test_a_retry_from_a_step_can_have_new_keys(
    shop: Any, command: Any, choice: str, calls: int
) -> None:
    outside.faults.add("declined")
    assert command("start", "ann", "reserve", "--id", "r", "--wait").code == 4
    outside.faults.clear()
    refused = command("retry", "ann", "r", "--from-step", "reserve")
    assert refused.code and "1 call of 'reserved'" in refused.err and choice in refused.err
    assert command("retry", "ann", "r", "--from-step", "reserve", choice).code == 0
    assert command("follow", "ann", "r").code == 0
    assert shop.counter("reserved").value() == calls


@pytest.mark.parametrize("key", ["order 17", "-a", -7, UUID(int=7)])
def test_the_alarm_about_failed_runs_names_a_command_that_works(
    shop: Any, refunds: Any, program: Any, key: Any
) -> None:
    outside.faults.add("declined")
    for _ in range(2):
        run = reaches(refunds[key].grant.start(1), "failed")
    (alarm,) = alarms(shop)
    assert "grant has failed: ValueError: declined. It is the latest of 2 failed runs." in alarm
    assert run.id in program(*shlex.split(alarm.split("`")[1])[1:]).out


def test_the_alarm_names_the_error_within_a_task_group(shop: Any, refunds: Any) -> None:
    outside.faults.add("declined")
    reaches(refunds["ann"].grant_in_group.start(), "failed")
    assert "has failed: ValueError: declined. " in alarms(shop)[0]


def test_early_signals_do_not_hide_the_messages_behind_them(refunds: Any) -> None:
    reaches(refunds["ann"].request.start(1), "waiting")
    queued = refunds["ann"].request.start(2)
    for _ in range(100):
        queued.signal("approval")
    refunds["ann"].grant.send(3)
    assert [each.args for each in refunds.inspect("ann").messages] == [(2,), (3,)]


def test_a_paused_run_raises_an_alarm_until_it_is_forcibly_cancelled(
    shop: Any, refunds: Any, command: Any
) -> None:
    run = reaches(refunds["ann"].request.start(1), "waiting")
    shop.actors("refunds", Changed, hosts=1)
    run.signal("approval", True)
    reaches(run, "paused")
    assert "is paused: the journal has the step abs, but" in alarms(shop)[0]
    assert refunds.waiting() == 1  # the signal
    assert not Viewer(shop).waiting("refunds", 9) and not refunds.inspect("ann").messages
    assert command("cancel", "ann", run.id).code == 4
    assert command("cancel", "ann", run.id, "--force").code == 0
    until(lambda: alarms(shop) == [])


def test_a_step_under_way_is_counted_and_named_if_it_delays_a_handover(
    shop: Any, refunds: Any, program: Any, monkeypatch: Any
) -> None:
    outside.faults.add("slow")
    run = refunds["ann"].grant.options(run_id="r").start(1)
    outside.wait("pay")
    inspect = "actors", "inspect", "shop", "refunds", "ann"
    until(lambda: "occupied by the run 'r'" in program(*inspect).out)
    shown = program("actors", "activity", "shop", "refunds").out
    assert "Steps in progress: 1\nRuns: 1 running\n" in shown
    report: Any = SimpleNamespace(
        groups={"refunds": summary(shop)},
        host_activity={id: host.plain() for id, host in refunds.activity().items()},
        citizen_reports=(),
        silent_hosts={},
    )
    assert ("steps_running", ("refunds",), 1) in metrics.turn_readings(report, metrics.Totals())
    assert ("runs", ("refunds", "running"), 1) in metrics._store_readings("refunds", summary(shop))
    monkeypatch.setattr(activity, "STALL_S", 0)
    assert "step pay" not in str(refunds.activity())
    with pytest.raises(paxos_ray.TimedOut):
        shop.actors("refunds", Changed, hosts=1, timeout_s=0.5)
    until(lambda: "until step pay of run 'r' of 'ann' finishes" in str(refunds.activity()))
    outside.release("pay")
    run.result(SOON_S)


def test_a_queued_run_is_listed_with_its_reason(refunds: Any, command: Any) -> None:
    for amount in (1, 2):
        refunds["ann"].request.start(amount)
    assert command("ls", "--count", 1).out.endswith("\twaits for its actor\t\t\n")


def test_a_misspelled_signal_shows_what_the_run_waits_for(refunds: Any, command: Any) -> None:
    run = reaches(refunds["ann"].request.start(1), "waiting")
    assert "the signal 'approval'" in command("signal", "ann", run.id, "aproval").err


def test_a_retried_step_counts_once_and_its_process_is_shown(refunds: Any, command: Any) -> None:
    outside.faults.add("declined")
    run = reaches(refunds["ann"].grant.start(1), "failed")
    outside.faults.clear()
    outside.faults.add("slow")
    run.retry()
    outside.wait("pay")
    (host,) = refunds.status().hosts
    assert f"host {host.id}: process {host.pid} " in command("show", "ann", run.id).out
    outside.release("pay")
    assert reaches(run, "completed").status().steps == 1


def test_a_signal_with_a_key_can_be_repeated_after_its_run_was_deleted(refunds, command) -> None:
    run = refunds["ann"].request.start(1)
    signal = "signal", "ann", run.id, "approval", "--idempotency-key", "once"
    assert command(*signal).code == 0
    reaches(run, "completed").delete()
    assert command(*signal).code == 0


def test_a_step_that_hangs_is_restarted(refunds: Any, command: Any) -> None:
    outside.faults.add("slow")
    run = refunds["ann"].grant.start(1)
    outside.wait("pay")
    outside.faults.clear()
    misspelled = command("restart-step", "ann", run.id, "pya")
    assert misspelled.code == 4 and "the step pay" in misspelled.err
    (id,) = re.findall(f"step pay, running {PLACE}, id (.+)", command("show", "ann", run.id).out)
    assert command("restart-step", "ann", run.id, id).code == 0
    assert run.result(SOON_S).count == 1
    assert "it was restarted" in command("show", "ann", run.id).out


def test_keys_of_different_types_are_listed_differently(refunds: Any, command: Any) -> None:
    id = UUID(int=10)
    for key in ("ann", 17, "17", "'17'", id, str(id)):
        refunds[key].grant(1)
    keys = [line.split("\t")[1] for line in reversed(command("ls").out.splitlines())]
    assert keys == ["ann", "17", "'17'", "\"'17'\"", str(id), f"'{id}'"]
