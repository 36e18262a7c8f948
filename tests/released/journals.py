"""Writes a group with open runs to `tests/released/journal-2`. See README.md.

python -m tests.released.journals
"""

from __future__ import annotations

import sys
from types import ModuleType

from paxos_ray import testing
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE
from tests.support.soon import until

FOLDER = HERE / "journal-2"

RESULTS = {"arguments": True, "left_task": "yes", "continued": [1, 2], "retried": "checked"}
"""By the name of each workflow, which is also its actor's key and its run's id."""


def start_runs(island):
    """Bring each run to its wait for the signal "go"."""
    module = sys.modules["orders"] = ModuleType("orders")
    exec(compile((FOLDER / "orders.py.txt").read_text(), "orders.py", "exec"), vars(module))
    orders = island.actors("orders", module.Order, hosts=1)
    runs = {name: getattr(orders[name], name).options(run_id=name).start() for name in RESULTS}
    island.advance(2_000)
    runs["left_task"].signal("vote", "yes")
    for name, value in (("vote", 1), ("vote", 2), ("continue", None)):
        runs["continued"].signal(name, value)
    until(lambda: runs["retried"].status().state == "failed")
    island.counter("repairs").increment()
    runs["retried"].retry(from_step="check")
    until(lambda: all("'go'" in (run.status().waits_for or "") for run in runs.values()))
    island.advance(0)  # for the messages


def main() -> None:
    """Write the file, unless it exists."""
    file = FOLDER / "orders.pickle"
    if file.exists():
        sys.exit(f"{file} exists: what was released stays as it is")
    with testing.island() as island:
        start_runs(island)
        stored = save(island, "orders")
    file.write_bytes(stored)


if __name__ == "__main__":
    run_neutrally(main)
