"""Each command has a help page that fits the terminal, for `-h` and `--help`."""

import re
from typing import Any

import pytest

import paxos_ray
from paxos_ray.cli.commands.catalogue import SECTIONS

ON_RAY = [
    "demo",
    "launch",
    "scale",
    "autoscale",
    "quota",
    "renew",
    "raise-level",
    "deploy",
    "gateway",
    "http",
    "status",
    "events",
    "shutdown",
    "log",
    "recover",
]
ON_RAY += ["top", "ui", "release"]
ON_RAY += ["backup", "restore", "chaos", "counter", "counter increment", "counter value"]
ON_RAY += ["objects", "call", "lock", "map", "map get", "map put", "map delete", "map ls"]
ON_RAY += ["map watch", "queue", "queue put", "queue take", "queue size"]
ON_RAY += ["queue dead", "queue revive", "queue drop"]
ON_RAY += ["actors", "actors ls", "actors keys", "actors inspect", "actors call", "actors send"]
ON_RAY += ["actors activity", "actors cancel", "actors drop", "actors delete", "actors scale"]
ON_RAY += ["runs", "runs ls", "runs start", "runs show", "runs follow", "runs signal"]
ON_RAY += ["actors erase", "runs cancel", "runs retry", "runs delete"]
ON_RAY += ["messages", "messages dead", "messages revive", "messages drop"]
ON_RAY += ["storage", "storage ls", "storage check", "storage erase"]
WITHOUT_RAY = ["archive", "verify", "replay"]
FAILING = {"verify", "demo", "deploy", "replay", "chaos", "storage check"}


def codes(page: str) -> list[int]:
    """The exit codes that a page lists."""
    _, _, listed = page.partition("Exit codes:\n")
    return [int(code) for code in re.findall(r"^ +(\d+) +\S", listed, re.MULTILINE)]


@pytest.mark.slow
@pytest.mark.parametrize("columns", [80, 60])
@pytest.mark.parametrize("command", ["", *ON_RAY, *WITHOUT_RAY])
def test_each_page_fits_the_terminal(
    program: Any, monkeypatch: pytest.MonkeyPatch, command: str, columns: int
) -> None:
    monkeypatch.setenv("COLUMNS", str(columns))
    ran = program(*command.split(), "--help")
    assert (ran.code, ran.err) == (0, "")
    assert [line for line in ran.out.splitlines() if len(line) > columns] == []
    assert "..." not in ran.out.partition("Options:")[2], "something is cut"
    assert ".md" not in ran.out, "documents are not installed"
    assert program(*command.split(), "-h") == ran


@pytest.mark.slow
@pytest.mark.parametrize("command", [*ON_RAY, *WITHOUT_RAY])
def test_each_page_lists_the_exit_codes_of_the_command(program: Any, command: str) -> None:
    listed = codes(program(*command.split(), "--help").out)
    assert {0, 2, 6, 130, 141, 143} <= set(listed)
    assert (3 in listed) == (command in ON_RAY)
    assert (1 in listed) == (command in FAILING)
    assert (5 in listed) == (command in ON_RAY)


def test_each_command_has_one_line_in_one_section(
    program: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    page = program("--help").out
    listed, summary_columns = [], set()
    for heading in SECTIONS:
        for line in page.partition(f"\n{heading}:\n")[2].partition("\n\n")[0].splitlines():
            name, summary = line.split(maxsplit=1)
            listed.append(name)
            summary_columns.add(line.index(summary))
    expected = [command for command in (*ON_RAY, *WITHOUT_RAY) if " " not in command]
    assert sorted(listed) == sorted(expected)
    assert len(summary_columns) == 1


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("runs rm shop orders ann first", "delete"),
        ("actors remove shop carts ann", "delete"),
        ("storage rm shop", "erase"),
        ("messages rm shop", "drop"),
        ("map list shop prices", "ls"),
    ],
)
def test_a_word_of_other_programs_leads_to_the_command(
    program: Any, typed: str, meant: str
) -> None:
    ran = program(*typed.split())
    assert (ran.code, ran.out) == (2, "")
    assert f"Did you mean {meant!r}?" in ran.err


def test_the_version(program: Any) -> None:
    assert program("--version")[:2] == (0, f"paxos-ray {paxos_ray.__version__}\n")
