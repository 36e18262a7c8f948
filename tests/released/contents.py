"""Writes groups with open runs to `tests/released/journal-3` and `journal-4`. See README.md.

python -m tests.released.contents
"""

from __future__ import annotations

import sys
from pathlib import Path
from types import ModuleType

from paxos_ray import testing
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE
from tests.support.soon import until

FILE = HERE / "journal-3" / "orders.pickle"
TRIPS = FILE.with_stem("trips")
NOTICES = HERE / "journal-4" / "notices.pickle"
RECEIPTS = HERE / "journal-5" / "receipts.pickle"


def module_with(old: str = "", new: str = "", file: Path = FILE) -> ModuleType:
    """The module of a group, with a change in its source."""
    module = sys.modules[file.stem] = ModuleType(file.stem)
    source = file.with_suffix(".py.txt").read_text().replace(old, new)
    exec(compile(source, f"{file.stem}.py", "exec", dont_inherit=True), vars(module))
    return module


def orders(island: testing.LocalIsland) -> None:
    """A run whose steps have records as arguments."""
    group = island.actors("orders", module_with().Order, hosts=1)
    run = group["a"].contents.options(run_id="first").start()
    until(lambda: run.status().waits_for == "the signal 'go'")
    island.advance(0)  # for the message


def trips(island: testing.LocalIsland) -> None:
    """A run whose undo waits for a child."""
    group = island.actors("trips", module_with(file=TRIPS).Trip, hosts=1)
    run = group["a"].arrange.options(run_id="first").start()
    until(run.children)
    run.signal("give up", None)
    until(lambda: "the undo" in run.status().waits_for)


def notices(island: testing.LocalIsland) -> None:
    """A run whose steps have two functions of one name."""
    group = island.actors("notices", module_with(file=NOTICES).Notice, hosts=1)
    run = group["a"].notify.options(run_id="first").start()
    until(lambda: run.status().waits_for == "the signal 'go'")


def receipts(island: testing.LocalIsland) -> None:
    """A run whose steps are a lambda and a call with a path and a time zone."""
    group = island.actors("receipts", module_with(file=RECEIPTS).Receipt, hosts=1)
    run = group["a"].file.options(run_id="first").start()
    until(lambda: run.status().waits_for == "the signal 'go'")


def main() -> None:
    """Write the files that do not exist: what was released stays as it is."""
    for file, fill in ((FILE, orders), (TRIPS, trips), (NOTICES, notices), (RECEIPTS, receipts)):
        if not file.exists():
            with testing.island(replay=False) as island:
                fill(island)
                file.write_bytes(save(island, file.stem))


if __name__ == "__main__":
    run_neutrally(main)
