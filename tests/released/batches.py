"""Writes a group with limits, labels, a schedule and a child to `tests/released/many-runs-1`.

python -m tests.released.batches
"""

from __future__ import annotations

import sys
from types import ModuleType

from paxos_ray import Limit, testing
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE

FILE = HERE / "many-runs-1" / "batches.pickle"


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    module = sys.modules["batches"] = ModuleType("batches")
    exec(compile(FILE.with_suffix(".py.txt").read_text(), "batches.py", "exec"), vars(module))
    with testing.island() as island:
        limits = {"model": Limit(per_minute=1)}
        group = island.actors("batches", module.Batch, hosts=1, max_runs=1, limits=limits)
        group["clock"].begin()
        group["parent"].parent.options(run_id="p").start()
        island.advance(0)
        assert [each.waiting for each in group.status().limits.values()] == [1, 1]
        FILE.write_bytes(save(island, "batches"))


if __name__ == "__main__":
    run_neutrally(main)
