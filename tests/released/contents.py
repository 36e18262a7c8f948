"""Writes a group with an open run to `tests/released/journal-3`. See README.md.

python -m tests.released.contents
"""

from __future__ import annotations

import sys
from types import ModuleType

from paxos_ray import testing
from tests.released.groups import save
from tests.released.shop import HERE
from tests.support.soon import until

FILE = HERE / "journal-3" / "orders.pickle"


def module_with(old: str = "", new: str = "") -> ModuleType:
    """The module of the group, with a change in its source."""
    module = sys.modules["orders"] = ModuleType("orders")
    source = FILE.with_suffix(".py.txt").read_text().replace(old, new)
    exec(compile(source, "orders.py", "exec", dont_inherit=True), vars(module))
    return module


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    with testing.island(replay=False) as island:
        orders = island.actors("orders", module_with().Order, hosts=1)
        run = orders["a"].contents.options(run_id="first").start()
        until(lambda: run.status().waits_for == "the signal 'go'")
        island.advance(0)  # for the message
        FILE.write_bytes(save(island, "orders"))


if __name__ == "__main__":
    main()
