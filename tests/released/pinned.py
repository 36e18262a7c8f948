"""Writes a group whose runs are pinned to two versions to `tests/released/run-versions-1`. See
README.md.

python -m tests.released.pinned
"""

from __future__ import annotations

import sys
from types import ModuleType

from paxos_ray import testing
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE

FILE = HERE / "run-versions-1" / "orders.pickle"


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    source = FILE.with_suffix(".py.txt").read_text()
    with testing.island() as island:
        for release in (1, 2):
            module = sys.modules["orders"] = ModuleType("orders")
            exec(compile(f"{source}\nRELEASE = {release}", "orders.py", "exec"), vars(module))
            orders = island.actors("orders", module.Order, hosts=1)
            orders[release].place.options(run_id="first").start("rope")
            island.advance(0)
        assert orders.move_runs(1).left
        island.advance(0)
        FILE.write_bytes(save(island, "orders"))


if __name__ == "__main__":
    run_neutrally(main)
