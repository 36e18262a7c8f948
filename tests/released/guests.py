"""Writes a group whose run has a step result with `Entry.callees`. See README.md.

python -m tests.released.guests
"""

from __future__ import annotations

import sys
from types import ModuleType

from paxos_ray import testing
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE

FILE = HERE / "dropped-callees-1" / "guests.pickle"


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists, and released files must not change")
    module = sys.modules["guests"] = ModuleType("guests")
    exec(compile(FILE.with_suffix(".py.txt").read_text(), "guests.py", "exec"), vars(module))
    with testing.island() as island:
        guests = island.actors("guests", module.Guest, hosts=1)
        hotel = guests["hotel"].wait.options(run_id="r").start()
        guests["ann"].book.options(run_id="r").start(hotel)
        island.advance(0)
        FILE.write_bytes(save(island, "guests"))


if __name__ == "__main__":
    run_neutrally(main)
