"""Compares the Python calls that durable actors make with their budgets.

    python -m tests.durable.call_budgets [--record | --trace CASE]

A count is that of the package's functions for one call, message, step or run, in the caller, the
host or the store. Lines and consensus are left out. It depends on no clock: see `lockstep`.
"""

import argparse
import json
import os
import subprocess
import sys
from collections import Counter, defaultdict
from pathlib import Path

ROOT = Path(__file__).parents[2]
BUDGETS = Path(__file__).with_suffix(".json")

RISE, FALL = 0.03, 0.1
"""How far a count may be above its budget, and how far below: gains are to be kept."""

BY_MODULE = "pipelined_call host"
MODULE_SLACK = 0.5
"""One more call in each turn is less than `RISE` of a host's calls. So in this part each module has
a budget, too, from which it may differ by this number of calls."""

ADVICE = (
    "`python -m tests.durable.call_budgets --trace CASE` shows the calls, and `--record` rewrites "
    "the budgets. Raising a budget takes a reason in the commit."
)

Counts = dict[str, dict[str, float]]
"""For each part, such as "step host", how often it calls each function."""


def _run(*options: str) -> str:
    """In a new process, which has nothing left over from other tests."""
    return subprocess.check_output(
        [sys.executable, "-m", "tests.durable.call_counts", *options],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": "0"},
        text=True,
    )


def measure(*options: str) -> Counts:
    """Count the calls, with these options of `call_counts`."""
    counts: Counts = {}
    for case, parties in json.loads(_run(*options)).items():
        for party, functions in parties.items():
            counts[f"{case} {party}"] = functions
    modules: Counts = defaultdict(dict)
    for function, calls in counts[BY_MODULE].items():
        module, _, _ = function.partition(":")
        modules[f"{BY_MODULE} {module}"][function] = calls
    # The others are used only once for a whole batch.
    return counts | {part: each for part, each in modules.items() if sum(each.values()) >= 0.1}


def totals(counts: Counts) -> dict[str, float]:
    """The budgets that these counts would have."""
    return {part: round(sum(counts[part].values()), 2) for part in sorted(counts)}


def recorded() -> dict[str, float]:
    """The budgets in their file."""
    budgets: dict[str, float] = json.loads(BUDGETS.read_text())
    return budgets


def violations(counts: Counts, budgets: dict[str, float]) -> dict[str, str]:
    """A description of each part whose count is too far from its budget."""
    found, measured = {}, totals(counts)
    for part in sorted({*budgets, *counts}):
        total, budget = measured.get(part, 0), budgets.get(part, 0)
        if part.startswith(f"{BY_MODULE} "):
            least, most = budget - MODULE_SLACK, budget + MODULE_SLACK
        else:
            least, most = budget * (1 - FALL), budget * (1 + RISE)
        if not least <= total <= most:
            side = "above" if total > most else "well below"
            lines = [f"{part}: {total:g} calls are {side} the budget of {budget:g}. Most frequent:"]
            frequent = Counter(counts.get(part, {})).most_common(10)
            found[part] = "\n".join(lines + [f"{n:8.2f} {function}" for function, n in frequent])
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description="Print the counts beside their budgets.")
    parser.add_argument("--record", action="store_true", help="make the counts the budgets")
    parser.add_argument("--trace", metavar="CASE", help="print the tree of calls, such as of step")
    options = parser.parse_args()
    if options.trace:
        print(_run("--trace", options.trace), end="")  # noqa: T201
        return
    measured, budgets = totals(measure()), recorded()
    print(f"{'calls':>8} {'budget':>8}")  # noqa: T201
    for part, total in measured.items():
        print(f"{total:8.2f} {budgets.get(part, 0):8.2f}  {part}")  # noqa: T201
    if options.record:
        BUDGETS.write_text(json.dumps(measured, indent=2) + "\n")


if __name__ == "__main__":
    main()
