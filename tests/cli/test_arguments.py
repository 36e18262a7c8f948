"""Incorrect usage is rejected before anything is started, and timeouts are passed on."""

import inspect
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray import Island
from paxos_ray.cli.commands import islands, recovery
from paxos_ray.cli.commands.registration import expanded


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments",
    [
        ["conquer"],
        ["scale", "harbour"],
        ["scale", "harbour", "0"],
        ["scale", "harbour", "-1"],
        ["scale", "harbour", "many"],
        ["autoscale", "harbour", "3", "9"],
        ["autoscale", "harbour", "3", "--reads-per-citizen", "10"],
        ["autoscale", "harbour", "0", "9", "--reads-per-citizen", "10"],
        ["launch"],
        ["launch", "harbour", "--citizens", "0"],
        ["launch", "harbour", "--ports", "20000"],
        ["launch", "harbour", "--ports", "20100-20000"],
        ["shutdown"],
        ["log"],
        ["log", "harbour", "--since", "7"],
        ["log", "harbour", "--since", "7/x"],
        ["log", "harbour", "--count", "0"],
        ["counter", "increment", "harbour"],
        ["counter", "increment", "harbour", "ships", "1.5"],
        ["counter", "increment", "harbour", "ships", "1,000"],
        ["counter", "increment", "harbour", "ships", "--timeot", "5"],
        ["counter", "increment", "harbour", "--jsn"],
        ["counter", "increment", "harbour", "-5"],
        ["counter", "value", "harbour"],
        ["demo", "--increments", "0"],
        ["demo", "no such file"],
        ["demo", "/"],
        ["demo", "--record", __file__],
        ["launch", "harbour", "--record", __file__],
        ["replay"],
        ["replay", "no such file"],
        ["status", "harbour", "--no-such-option"],
        ["storage", "ls"],
        ["storage", "erase", "--storage", "islands"],
    ],
)
def test_wrong_usage_exits_with_2(program: Any, arguments: list[str]) -> None:
    ran = program(*arguments)
    assert ran.code == 2
    assert ran.out == ""
    assert "Usage" in ran.err


@pytest.mark.parametrize(
    ("command", "called"),
    [
        (islands.launch, paxos_ray.launch),
        (islands.scale, Island.scale),
        (islands.autoscale, Island.autoscale),
        (islands.renew, Island.renew),
        (islands.status, Island.status),
        (islands.shutdown, Island.shutdown),
        (recovery.recover, paxos_ray.recover),
    ],
    ids=lambda function: function.__qualname__,
)
def test_a_command_has_the_same_timeout_as_the_function_it_calls(
    command: Callable[..., None], called: Callable[..., Any]
) -> None:
    default = inspect.signature(expanded(command)).parameters["timeout"].default
    assert default == inspect.signature(called).parameters["timeout_s"].default


@pytest.mark.parametrize("command", ["status", "shutdown", "objects"])
def test_a_command_passes_its_timeout_on(
    program: Any, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    class Silent:
        def status(self, *, digests: bool = False, timeout_s: float) -> None:
            raise paxos_ray.TimedOut(f"nobody answers, within {timeout_s:g} s")

        def shutdown(self, timeout_s: float, archive: bool) -> None:
            self.status(digests=False, timeout_s=timeout_s)

        def objects(self, timeout_s: float = 120) -> None:
            self.status(timeout_s=timeout_s)

    monkeypatch.setattr(islands.cluster, "running", lambda address: nullcontext())
    monkeypatch.setattr(islands.secret, "attach", lambda name: Silent())
    ran = program(command, "shop", "--timeout", 7, *["--yes"] * (command == "shutdown"))
    assert (ran.code, ran.out) == (5, "")
    assert "nobody answers, within 7 s" in ran.err


def test_text_without_words_is_a_usage_error(program: Any, tmp_path: Path) -> None:
    (tmp_path / "numbers").write_text("1 2 3\n")
    ran = program("demo", tmp_path / "numbers")
    assert (ran.code, ran.err) == (2, "paxos-ray: the text has no words\n")


@pytest.mark.parametrize("command", [["launch", "harbour"], ["restore", "harbour", "a.backup"]])
def test_the_options_for_lines_are_passed_on(
    program: Any, command: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    passed: list[dict[str, Any]] = []
    monkeypatch.setattr(islands, "run", lambda name, citizens, options, *_: passed.append(options))
    program(*command, "--ports", "20000-20100")
    program(*command, "--no-lines")
    assert [(o["lines"], o.get("ports")) for o in passed] == [(True, (20000, 20100)), (False, None)]
