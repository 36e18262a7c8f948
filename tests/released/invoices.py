"""Writes a group with a delivered error and a shared value to `tests/released/run-facts-1`.

python -m tests.released.invoices
"""

from __future__ import annotations

import pickle
import sys
from types import ModuleType

from paxos_ray import testing
from tests.released.paths import run_neutrally
from tests.released.run_values import save_with_values
from tests.released.shop import HERE

FILE = HERE / "run-facts-1" / "orders.pickle"


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    module = sys.modules["orders"] = ModuleType("orders")
    exec(compile(FILE.with_suffix(".py.txt").read_text(), "orders.py", "exec"), vars(module))
    with testing.island() as island:
        run = island.actors("orders", module.Order, hosts=1)["a"].place.options(run_id="r").start()
        island.advance(0)
        _, writer = run.children()
        writer.delete()
        FILE.write_bytes(pickle.dumps(save_with_values(island, "orders")))


if __name__ == "__main__":
    run_neutrally(main)
