"""Writes a group with `auto_create=False`, pending creations and a run that creates. See README.md.

python -m tests.released.creations
"""

from __future__ import annotations

import sys

from paxos_ray import context, step, testing, workflow
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE

FILE = HERE / "creations-1" / "tallies.pickle"
DELAY_MS = 60_000


class Tally:
    def __init__(self, stride):
        self.stride = stride

    def read(self):
        return self.stride

    @workflow
    async def spawn(self):
        tallies = context().actors
        tallies.create.send("sent", 2)
        tallies.create.send("sent", 0, get_if_exists=True)
        stepped = await step(tallies.create, "stepped", 3)
        await context().receive("go")
        return await step(stepped.read)


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    with testing.island() as island:
        tallies = island.actors("tallies", Tally, auto_create=False, hosts=1)
        tallies.create("ann", 1).spawn.options(run_id="r").start()
        later = tallies.create.options(delay_ms=DELAY_MS)
        later.send("later", stride=4)
        later.send("ann", 0, get_if_exists=True)
        island.advance(0)
        FILE.parent.mkdir(exist_ok=True)
        FILE.write_bytes(save(island, "tallies"))


if __name__ == "__main__":
    run_neutrally(main)
