"""The jobs, the output and the exit codes of `python -m tests.simulator swarm`."""

import errno
import json
import multiprocessing
import os
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from paxos_ray.core.legislator import Legislator
from paxos_ray.recording.files import RecordFile
from paxos_ray.simulation import records, replay
from tests.cli.processes import is_running, run_and_signal
from tests.mutants.catalogue import MUTANTS
from tests.simulator import swarm
from tests.simulator.commands import progress_log
from tests.simulator.commands import swarm as command
from tests.simulator.commands.swarm import parse_seeds
from tests.support.soon import until


def break_the_core(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(self: Any, now: int) -> Any:
        raise AssertionError("planted")

    monkeypatch.setattr(Legislator, "confirm", broken)
    forking = partial(ProcessPoolExecutor, mp_context=multiprocessing.get_context("fork"))
    monkeypatch.setattr(swarm, "ProcessPoolExecutor", forking)  # so that workers inherit patches


def test_seeds_are_read() -> None:
    assert parse_seeds("3..5") == range(3, 6)
    assert parse_seeds("7") == range(7, 8)
    for wrong in ("5..3", "-1", "a..b", ""):
        with pytest.raises(
            ValueError, match=r"seeds must be A\.\.B \(both included\) or one number"
        ):
            parse_seeds(wrong)


def test_schedules_are_run_and_summed_up(program: Callable[..., Any]) -> None:
    ran = program("swarm", "--seeds", "0..3", "--jobs", "2")
    assert ran.code == 0, ran.err
    assert "4 schedules, 0 failed" in ran.out


@pytest.mark.parametrize(("asked", "jobs"), [((), 3), (("--jobs", 2), 2)])
def test_there_is_one_job_for_each_usable_core(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, asked: tuple[Any, ...], jobs: int
) -> None:
    """The machine may have more cores than this process may use."""
    passed: list[int] = []

    def run_schedules(_seeds: range, jobs: int, *_: Any) -> Iterator[Any]:
        passed.append(jobs)
        yield from ()

    monkeypatch.setattr("os.sched_getaffinity", lambda pid: {0, 4, 7})
    monkeypatch.setattr(command, "run_schedules", run_schedules)
    assert program("swarm", *asked).code == 0
    assert passed == [jobs]


def test_wrong_seeds_are_wrong_usage(program: Callable[..., Any]) -> None:
    ran = program("swarm", "--seeds", "no")
    assert ran.code == 2
    assert "seeds must be A..B" in ran.err


def test_more_seeds_than_can_be_counted_are_wrong_usage(program: Callable[..., Any]) -> None:
    ran = program("swarm", "--seeds", f"0..{10**20}", "--json")
    assert (ran.code, ran.out) == (2, "")
    assert "more seeds than" in ran.err


@pytest.mark.slow
def test_many_seeds_are_submitted_a_few_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    submitted, submit = [], ProcessPoolExecutor.submit

    def counted(pool: ProcessPoolExecutor, *arguments: Any) -> Any:
        submitted.append(arguments[-1])
        return submit(pool, *arguments)

    monkeypatch.setattr(ProcessPoolExecutor, "submit", counted)
    with closing(swarm.run_schedules(range(10**12), jobs=2)) as summaries:
        assert next(summaries).seed == 0
    assert 2 <= len(submitted) <= 2 * swarm.QUEUED_PER_PROCESS + 1


def test_a_failure_is_reported_with_its_seed(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    break_the_core(monkeypatch)
    ran = program("swarm", "--seeds", "0..9", "--jobs", "1", "--most", "2", "--no-shrink")
    assert ran.code == 1
    assert "seed 0, at" in ran.out
    assert "planted" in ran.out
    assert "swarm --seeds 0 --trace" in ran.out
    assert "2 failed" in ran.out


def test_a_failure_of_durable_actors_is_not_shrunk(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    MUTANTS["reply_before_its_commit"].plant(monkeypatch)
    ran = program("swarm", "--workload", "actors", "--jobs", "1", "--most", "1")
    assert ran.code == 1
    assert "--workload actors --trace" in ran.out
    assert "--record" not in ran.out
    assert "scenario" not in ran.out


@pytest.mark.parametrize("option", ["--scenarios", "--record"])
def test_options_for_citizens_are_rejected_with_durable_actors(
    program: Callable[..., Any], tmp_path: Path, option: str
) -> None:
    ran = program("swarm", "--workload", "actors", option, tmp_path)
    assert ran.code == 2
    assert "has no citizens" in ran.err


def test_json_has_the_same_results(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    report = json.loads(program("swarm", "--seeds", "0..1", "--jobs", "1", "--json").out)
    assert report["schedules"] == 2
    assert report["failures"] == []
    break_the_core(monkeypatch)
    report = json.loads(
        program("swarm", "--seeds", "5", "--jobs", "1", "--json", "--scenarios", tmp_path).out
    )
    (failure,) = report["failures"]
    assert failure["seed"] == 5
    assert Path(failure["scenario"]).parent == tmp_path
    assert failure["no_scenario"] is None
    assert "crash" in failure["without"]


# -- interruptions and other errors -----------------------------------------------------------


def interrupted_at(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Interrupt the command when the schedule with this seed starts."""
    run = swarm.run_schedule

    def interrupted(at: int, **options: Any) -> Any:
        if at == seed:
            raise KeyboardInterrupt
        return run(at, **options)

    monkeypatch.setattr(swarm, "run_schedule", interrupted)


def test_an_interrupted_run_reports_the_failures_so_far(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    break_the_core(monkeypatch)
    interrupted_at(3, monkeypatch)
    ran = program("swarm", "--seeds", "0..9", "--jobs", "1")
    assert ran.code == 130
    for seed in range(3):
        assert f"swarm --seeds {seed} --trace" in ran.out
    assert "3 of 10 schedules, 3 failed" in ran.out


def test_the_json_of_an_interrupted_run_has_the_failures_so_far(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    break_the_core(monkeypatch)
    interrupted_at(2, monkeypatch)
    ran = program("swarm", "--seeds", "0..9", "--jobs", "1", "--json")
    assert ran.code == 130
    assert [failure["seed"] for failure in json.loads(ran.out)["failures"]] == [0, 1]
    assert "seed 0, at" in ran.err
    assert "swarm --seeds 1 --trace" in ran.err


def test_a_failure_is_printed_before_the_next_schedule(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    break_the_core(monkeypatch)
    lines: list[str] = []
    run = swarm.run_schedule

    def noted(seed: int, **options: Any) -> Any:
        lines.append(f"schedule {seed}")
        return run(seed, **options)

    monkeypatch.setattr(swarm, "run_schedule", noted)
    monkeypatch.setattr(command.typer, "echo", lambda line, err: lines.append(line))
    program("swarm", "--seeds", "0..1", "--jobs", "1", "--no-shrink")
    first = lines.index("schedule 1")
    assert any(line.startswith("seed 0, at") for line in lines[:first])


def test_an_interrupt_during_shrinking_loses_no_failures(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    break_the_core(monkeypatch)
    shrink = command.shrink

    def interrupted(seed: int, **options: Any) -> Any:
        if seed == 1:
            raise KeyboardInterrupt
        return shrink(seed, **options)

    monkeypatch.setattr(command, "shrink", interrupted)
    arguments = ("swarm", "--seeds", "0..2", "--jobs", "1", "--scenarios", tmp_path)
    ran = program(*arguments)
    assert ran.code == 130
    for seed in range(3):
        assert f"swarm --seeds {seed} --trace" in ran.out
    assert "3 schedules, 3 failed" in ran.out
    assert f"steps are left: {tmp_path / 'seed_0.txt'}" in ran.out
    report = json.loads(program(*arguments, "--json").out)
    assert [bool(failure["scenario"]) for failure in report["failures"]] == [True, False, False]


def test_a_dead_worker_does_not_count_as_a_failed_seed(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    break_the_core(monkeypatch)
    marker, run, echo = tmp_path / "marker", swarm.run_schedule, command.typer.echo

    def killed(seed: int, **options: Any) -> Any:
        if seed == 5:
            until(marker.exists)
            os.kill(os.getpid(), signal.SIGKILL)
        return run(seed, **options)

    def marked(line: str, **options: Any) -> None:
        marker.touch()
        echo(line, **options)

    monkeypatch.setattr(swarm, "run_schedule", killed)
    monkeypatch.setattr(command.typer, "echo", marked)
    ran = program("swarm", "--seeds", "0..11", "--jobs", "2")
    assert ran.code == 6
    assert "paxos-ray: a process that ran schedules has died" in ran.err
    assert "Traceback" not in ran.err
    assert "swarm --seeds 0 --trace" in ran.out
    assert "of 12 schedules" in ran.out


@pytest.mark.slow
@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 143), (signal.SIGKILL, -9)])
def test_the_child_processes_exit_with_the_command(number: signal.Signals, code: int) -> None:
    ended = run_and_signal(
        number, 2, "swarm", "--seeds", "0..99999", "--jobs", "2", module="tests.simulator"
    )
    assert ended.code == code
    assert ("of 100000 schedules, 0 failed" in ended.out) == (number == signal.SIGTERM)
    until(lambda: not any(map(is_running, ended.children)))


@pytest.mark.slow
def test_existing_records_are_reported_before_anything_is_run(
    program: Callable[..., Any], tmp_path: Path
) -> None:
    assert program("swarm", "--seeds", "3", "--jobs", "1", "--record", tmp_path).code == 0
    ran = program("swarm", "--seeds", "1..4", "--jobs", "1", "--record", tmp_path)
    assert ran.code == 4
    assert f"there are records in {tmp_path / '3'} already" in ran.err
    assert [each.name for each in tmp_path.iterdir()] == ["3"]
    assert program("swarm", "--seeds", "1..2", "--jobs", "1", "--record", tmp_path).code == 0


@pytest.mark.parametrize("option", ["--scenarios", "--record"])
def test_an_unwritable_folder_is_reported_before_anything_is_run(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path, option: str
) -> None:
    def never(*_: Any, **__: Any) -> Any:
        raise AssertionError("a schedule was run")

    monkeypatch.setattr(swarm, "_run", never)
    (tmp_path / "file").write_text("")
    for place in (tmp_path / "file" / "below", Path("/proc/nowhere"), tmp_path / "file"):
        ran = program("swarm", "--seeds", "1..2", "--jobs", "1", option, place)
        assert ran.code == 2, ran.err
        assert option in ran.err


def test_the_folder_for_scenarios_is_only_created_if_needed(
    program: Callable[..., Any], tmp_path: Path
) -> None:
    where = tmp_path / "deep" / "down"
    assert program("swarm", "--seeds", "0", "--jobs", "1", "--scenarios", where).code == 0
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("jobs", [1, 2])
def test_a_full_disk_is_no_violation(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path, jobs: int
) -> None:
    append = RecordFile.append

    def full(self: RecordFile, lines: bytes) -> None:
        if self.path.parent.name == "2":
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        append(self, lines)

    monkeypatch.setattr(RecordFile, "append", full)
    break_the_core(monkeypatch)
    ran = program("swarm", "--seeds", "1..9", "--jobs", jobs, "--record", tmp_path)
    assert ran.code == 6
    assert "No space left" in ran.err
    assert "1 of 9 schedules, 1 failed" in ran.out
    assert "swarm --seeds 1 --trace" in ran.out
    assert "No space left" not in ran.out


def test_a_failure_that_does_not_recur_does_not_stop_the_shrinking(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    break_the_core(monkeypatch)
    shrink = command.shrink

    def healed(seed: int, **options: Any) -> Any:
        if seed == 0:
            raise command.NotFailing("it does not")
        return shrink(seed, **options)

    monkeypatch.setattr(command, "shrink", healed)
    ran = program("swarm", "--seeds", "0..1", "--jobs", "1", "--scenarios", tmp_path)
    assert ran.code == 1
    assert "seed 0: no scenario, since it did not fail when it was run again" in ran.out
    assert (tmp_path / "seed_1.txt").exists()


@pytest.mark.slow
def test_a_failure_that_only_clients_see_has_no_scenario(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    MUTANTS["sequence_reused"].plant(monkeypatch)
    arguments = ("swarm", "--seeds", "0", "--workload", "customers", "--scenarios", tmp_path)
    ran = program(*arguments, "--jobs", "1")
    assert ran.code == 1
    assert "exactly once" in ran.out
    assert "seed 0: no scenario, since the inputs and outputs of the citizens alone do" in ran.out
    assert "it fails without " in ran.out
    (failure,) = json.loads(program(*arguments, "--jobs", "1", "--json").out)["failures"]
    assert failure["scenario"] is None
    assert "clients" in failure["no_scenario"]
    assert failure["without"]
    assert not set(failure["without"]) & set(failure["needed"])


# -- traces -----------------------------------------------------------------------------------


def test_a_trace_shows_each_event(program: Callable[..., Any]) -> None:
    ran = program("swarm", "--seeds", "0", "--trace")
    assert ran.code == 0
    assert "Synchronize" in ran.out
    assert "1 schedules, 0 failed" in ran.out


def test_a_trace_can_be_combined_with_other_options(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    ran = program("swarm", "--seeds", "0", "--trace", "--json", "--record", tmp_path)
    assert json.loads(ran.out)["schedules"] == 1
    assert "Synchronize" in ran.err
    assert (tmp_path / "0" / "a.jsonl").exists()
    break_the_core(monkeypatch)
    ran = program("swarm", "--seeds", "0..9", "--trace", "--most", "1", "--no-shrink")
    assert ran.code == 1
    assert "1 of 10 schedules, 1 failed" in ran.out


def test_without_a_terminal_progress_is_printed_as_lines(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(progress_log, "MINUTE_S", 0.0)
    ran = program("swarm", "--seeds", "1..3", "--jobs", 1)
    assert ran.code == 0
    assert "of 3 schedules" in ran.err


def test_records_can_be_replayed(program: Callable[..., Any], tmp_path: Path) -> None:
    assert program("swarm", "--seeds", "1..2", "--jobs", "1", "--record", tmp_path).code == 0
    assert {path.name for path in tmp_path.iterdir()} == {"1", "2"}
    assert {replay(path).difference for path in records(tmp_path)} == {None}
