"""Writes a group whose open run had a message rejected, which a retry then allowed. See README.md.

python -m tests.released.rejections
"""

from __future__ import annotations

import sys
from importlib import import_module

from paxos_ray import context, step, testing, workflow
from paxos_ray.client.home import IslandId, gateway_checks
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE
from tests.support.soon import until

FILE = HERE / "lifted-rejections-1" / "desks.pickle"
GATEWAY = "paxos-ray://gateway.invalid"


def may_send() -> bool:
    """Make the check that precedes a send through a gateway, so that no address is stored."""
    run = context()
    return run._may_send_to(IslandId(run._group.island_id.name, GATEWAY))


class Desk:
    def ring(self):
        pass

    @workflow
    async def notify(self):
        await step(str, "charged")
        if not import_module("tests.released.rejections").may_send():
            raise RuntimeError("rejected")
        context().actors["bob"].ring.send()
        return await context().receive("go")


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    with testing.island() as island:
        run = island.actors("desks", Desk, hosts=1)["ann"].notify.options(run_id="r").start()
        until(lambda: run.status().state == "failed")
        gateway_checks[IslandId(island.name, GATEWAY)] = lambda _: True
        run.retry()
        until(lambda: run.status().state == "waiting")
        island.advance(0)
        FILE.parent.mkdir(exist_ok=True)
        FILE.write_bytes(save(island, "desks"))


if __name__ == "__main__":
    run_neutrally(main)
