"""Writes a group whose runs have answered, read and unread requests. See README.md.

python -m tests.released.replies
"""

from __future__ import annotations

import sys
from contextlib import suppress
from types import ModuleType

from paxos_ray import TimedOut, testing
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE

FILE = HERE / "run-replies-1" / "desks.pickle"
STEPS_FILE = HERE / "run-replies-2" / "desks.pickle"


def main() -> None:
    """Write the file, unless it exists."""
    if STEPS_FILE.exists():
        sys.exit(f"{STEPS_FILE} exists: what was released stays as it is")
    module = sys.modules["desks"] = ModuleType("desks")
    exec(compile(STEPS_FILE.with_suffix(".py.txt").read_text(), "desks.py", "exec"), vars(module))
    with testing.island() as island:
        desks = island.actors("desks", module.Desk, hosts=1)
        serving = desks["a"].serve.options(run_id="r").start()
        postponing = desks["b"].postpone.options(run_id="r").start()
        for value, run in enumerate([serving] * 4 + [postponing], start=1):
            with suppress(TimedOut, ValueError):
                run.ask("add", value, idempotency_key=str(value), timeout_s=0)
        refusing = desks["c"].refuse_once.options(run_id="r").start()
        with suppress(ValueError):
            desks["d"].ask.options(run_id="r").start(refusing).result()
        desks["e"].ask.options(run_id="r").start(serving)
        island.advance(120_000)
        STEPS_FILE.write_bytes(save(island, "desks"))


if __name__ == "__main__":
    run_neutrally(main)
