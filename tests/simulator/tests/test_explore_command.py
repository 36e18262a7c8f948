"""The output and the exit codes of `python -m tests.simulator explore`."""

import json
import signal
from collections.abc import Callable
from typing import Any

import pytest

from paxos_ray.core import election
from tests.simulator.commands import explore as command
from tests.simulator.commands import progress_log
from tests.simulator.exhaustive import Exploration

SMALL = ("explore", "--changes", 0, "--crashes", 0, "--faults", 0, "--entries", 1)


def test_it_prints_the_number_of_states_and_transitions(program: Callable[..., Any]) -> None:
    ran = program(*SMALL, "--elections", 0)
    assert ran.code == 0, ran.err
    assert ran.out.startswith("10 states, 11 transitions")
    assert ran.out.endswith(": all states\n")


def test_json_for_programs(program: Callable[..., Any]) -> None:
    ran = program(*SMALL, "--elections", 0, "--json")
    report = json.loads(ran.out)
    assert ran.code == 0
    assert report["complete"] is True
    assert report["states"] == 10
    assert report["bounds"]["entries"] == 1
    assert report["finding"] is None


def test_plain_explores_more_states(program: Callable[..., Any]) -> None:
    dying = (*SMALL, "--elections", 0, "--crashes", 1, "--json")
    reduced, plain = (json.loads(program(*dying, *more).out) for more in ((), ("--plain",)))
    assert (reduced["reduced"], plain["reduced"]) == (True, False)
    assert reduced["states"] < plain["states"]


@pytest.mark.slow
def test_a_violation_is_reported(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(election.Proposer, "_highest_register", lambda self: None)
    ran = program(*SMALL)
    assert ran.code == 1
    assert ran.out.startswith("  1 a is asked to write 1")
    assert "committed is recorded by a majority: " in ran.out
    report = json.loads(program(*SMALL, "--json").out)
    assert report["finding"]["name"] == "committed is recorded by a majority"
    assert len(report["finding"]["path"]) > 3


def test_the_limit_has_its_own_exit_code(program: Callable[..., Any]) -> None:
    ran = program(*SMALL, "--limit", 50)
    assert ran.code == 5
    assert "states left" in ran.out


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_an_interrupted_search_prints_what_it_has_counted(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, number: signal.Signals, code: int
) -> None:
    def interrupted(bounds: Any, limit: Any, reduced: bool, report: Any) -> None:
        report(Exploration(bounds, reduced, states=1_234, frontier=56))
        signal.raise_signal(number)

    monkeypatch.setattr(command, "search", interrupted)
    ran = program(*SMALL)
    assert ran.code == code
    assert "Traceback" not in ran.err
    assert ran.out.startswith("1,234 states")
    assert ran.out.endswith("56 states left\n")
    report = json.loads(program(*SMALL, "--json").out)
    assert (report["states"], report["complete"]) == (1_234, False)


@pytest.mark.parametrize(
    "wrong", [("--citizens", 2), ("--change", "depart"), ("--entries", -1), ("--limit", 0)]
)
def test_wrong_usage(program: Callable[..., Any], wrong: tuple[Any, ...]) -> None:
    ran = program("explore", *wrong)
    assert ran.code == 2
    assert ran.out == ""
    assert wrong[0].removeprefix("--").removesuffix("s") in ran.err


def test_without_a_terminal_progress_is_printed_as_lines(
    program: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(progress_log, "MINUTE_S", 0.0)
    ran = program(*SMALL, "--elections", 0)
    assert ran.code == 0
    assert "states, " in ran.err
