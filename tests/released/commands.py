"""Runs the commands of `paxos-ray`, and describes their exit codes and their JSON output."""

from __future__ import annotations

import contextlib
import io
import json
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from paxos_ray import Citizen, Government, Promise
from paxos_ray import chaos as chaos_runs
from paxos_ray.cli import main
from paxos_ray.cli.commands import chaos, demo, word_count

BY_ID = {"digests", "top", "wrong", "refused", "pauses", "calls", "deeds", "changes"}
"""Keys whose value is a dict with a key for each citizen, word or fault."""


def ran(*arguments: object) -> tuple[int, str]:
    """Run the program in this process. Returns its exit code and its standard output."""
    with contextlib.redirect_stdout(io.StringIO()) as output:
        try:
            main([str(argument) for argument in arguments])
        except SystemExit as ended:
            return int(ended.code or 0), output.getvalue()
    raise AssertionError("the program has not exited")


def outcomes(island: str, records: Path) -> dict[str, dict[str, Any]]:
    """Run every command once, on a new small island. The process must be connected to Ray.

    Returns the exit code of each command, and the types of each key that it prints."""
    where = ("--address", "auto")  # not resolved: this process is already connected
    results = {}

    def run(name: str, *arguments: object) -> None:
        code, output = ran(*name.split(), *arguments)
        results[name] = {"code": code, "keys": keys_of(output)}

    with TemporaryDirectory() as folder:
        stored = ("--storage", folder)
        run("launch", island, "--citizens", 3, *stored, *where, "--json")
        _use(run, island, records, *where)
        run("storage ls", island, *stored, *where, "--json")
        run("storage check", island, *stored, *where, "--json")
        run("storage erase", island, *stored, "--yes", *where, "--json")
    return results | reports()


def _use(run: Callable[..., None], island: str, records: Path, *where: object) -> None:
    """Run all commands for an island that is running, and then `shutdown`."""
    run("counter increment", island, "sold", 3, *where, "--json")
    run("log", island, "--since", "earliest", "--count", 3, "--timeout", 60, *where, "--json")
    run("counter value", island, "sold", *where, "--json")
    run("autoscale", island, 3, 5, "--reads-per-citizen", 1000, *where, "--json")
    run("scale", island, 3, *where, "--json")
    run("renew", island, *where, "--json")
    run("raise-level", island, *where, "--json")
    run("status", island, "--digests", *where, "--json")
    run("recover", island, "--dry-run", *where, "--json")
    run("replay", records, "--json")
    run("shutdown", island, "--yes", *where)


def reports() -> dict[str, dict[str, Any]]:
    """The same for the two commands that take too long to run: their output for invented
    findings."""
    citizen, founded = Citizen(id="a", cookie=1), Promise(1, 0)
    government = Government(
        promise=founded, majority=("a",), arrived={"a": founded}, citizens={"a": citizen}
    )
    shown = word_count.DemoFindings(
        expected=Counter(the=3),
        counted={"the": 2},
        digests={"a": "d"},
        milestones=[word_count.Milestone("launched", 1.5, government)],
        seconds=1.5,
    )
    event = chaos_runs.Event(1, "kill", "process 1, killed", 0.5, 1.5, 2.5)
    broken = chaos_runs.Findings(
        island="shop",
        plan=chaos_runs.Plan(("kill",)),
        seconds=1.5,
        events=[event],
        calls=Counter(value=1),
        checks=[chaos_runs.Check("same state", "3 citizens", ("one differs",))],
    )
    results = {"demo": demo.findings_json(shown), "chaos": chaos.findings_json(broken)}
    return {name: {"code": 0, "keys": keys_of(json.dumps(each))} for name, each in results.items()}


def keys_of(output: str) -> dict[str, list[str]]:
    """The keys in the output, with the types of their values. The output is one JSON object, or one
    per line."""
    try:
        objects = [json.loads(output)]
    except ValueError:
        objects = [json.loads(line) for line in output.splitlines()]
    found: dict[str, set[str]] = {}
    for each in objects:
        _look(each, "", found)
    return {key: sorted(types) for key, types in sorted(found.items())}


def _look(value: Any, key: str, found: dict[str, set[str]]) -> None:
    found.setdefault(key, set()).add(type(value).__name__)
    if isinstance(value, list):
        for each in value:
            _look(each, f"{key}[]", found)
    elif isinstance(value, dict):
        for name, each in value.items():
            by_id = key.rpartition(".")[2] in BY_ID
            _look(each, f"{key}.{'*' if by_id else name}".lstrip("."), found)
