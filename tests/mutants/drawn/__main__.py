"""Generate random mutants of selected packages and report which ones the tests catch.

This command modifies source files while it runs, and a mutant can delete any file it has write
access to. Run it in a copy of the tree, as a user that owns no other files. See
`tests/mutants/README.md`.
"""

import argparse
import gc
import sys
from collections import Counter
from difflib import unified_diff
from importlib import import_module
from itertools import islice
from pathlib import Path

import pytest

from tests.mutants.drawn import reach
from tests.mutants.drawn.draw import draw
from tests.mutants.drawn.trial import judge

RECORD = Path("reach.jsonl")

PACKAGES = "machines/actors", "machines/stored", "storage"
"""The packages that are mutated by default."""

LIBRARIES = "hypothesis.strategies", "numpy", "pydantic.main", "ray", "rich.console", "typer"
"""Libraries that are imported once, before forking."""

NO_BEHAVIOUR = "tests/mutants", "tests/durable/test_call_budgets.py"
"""Tests that detect even harmless changes to the source or to call counts."""


def folder_of(package: str) -> str:
    """Return the directory of a package given as `durable/source` or `paxos_ray.durable.source`."""
    folder = Path("paxos_ray", package.replace(".", "/").removeprefix("paxos_ray").strip("/"))
    if not folder.is_dir():
        raise argparse.ArgumentTypeError(f"there is no folder {folder}")
    return f"{folder}/"


def record(tests: list[str], packages: reach.Packages) -> int:
    options = [
        "-n0",
        "-q",
        "-m=not ray and not slow",
        *(f"--ignore={each}" for each in NO_BEHAVIOUR),
    ]
    return pytest.main([*options, *tests], [reach.Recorder(RECORD, packages)])


def run(
    seed: int, count: int, budget_s: float, only: list[int] | None, packages: reach.Packages
) -> None:
    reaches = reach.read(RECORD)
    reached = set().union(*(each.statements for each in reaches))
    for package in packages:
        if not any(statement.startswith(package) for statement in reached):
            sys.exit(f"no test in {RECORD} reaches {package}: record with the same --package")
    mutants = list(islice(draw(seed, packages), count))
    for library in LIBRARIES:
        import_module(library)
    gc.collect()
    gc.freeze()
    verdicts = Counter()
    for number in only or range(count):
        mutant = mutants[number]
        verdict, details = judge(mutant, reaches, budget_s, packages)
        verdicts[verdict] += 1
        lines = unified_diff(mutant.path.read_text().splitlines(), mutant.source.splitlines(), n=0)
        change = "".join(f"    {line[0]} {line[1:].strip()}\n" for line in islice(lines, 3, None))
        sys.stdout.write(f"{number} {mutant.path}:{mutant.line} {verdict} {details}\n{change}")
        sys.stdout.flush()
    sys.stdout.write(", ".join(f"{n} {verdict}" for verdict, n in verdicts.most_common()) + "\n")


def main() -> None:
    parser = argparse.ArgumentParser("python -m tests.mutants.drawn", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    recording = commands.add_parser("record", help=f"add quick tests without Ray to {RECORD}")
    recording.add_argument("tests", nargs="*", help="files and folders; by default all")
    running = commands.add_parser("run", help="try mutants with the recorded tests")
    running.add_argument("seed", type=int)
    running.add_argument("count", type=int)
    running.add_argument("--budget", type=float, default=10, help="seconds of tests for each")
    running.add_argument("--only", type=int, nargs="+", help="the numbers of the mutants to try")
    for command in (recording, running):
        about = f"a package to mutate; it can be repeated. By default {', '.join(PACKAGES)}"
        command.add_argument("--package", type=folder_of, action="append", help=about)
    options = parser.parse_args()
    packages = tuple(options.package or map(folder_of, PACKAGES))
    if Path(".git").exists():
        parser.error("this is a checkout: run the command in a copy of the tree without .git")
    if options.command == "record":
        sys.exit(record(options.tests, packages))
    if not RECORD.exists():
        parser.error(f"{RECORD} is missing: run the command `record` first")
    run(options.seed, options.count, options.budget, options.only, packages)


if __name__ == "__main__":
    main()
