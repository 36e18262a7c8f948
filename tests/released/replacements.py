"""Writes a group with a cancelled run that is cleaning up, and a schedule that was just replaced.

python -m tests.released.replacements
"""

from __future__ import annotations

import sys
from datetime import timedelta
from types import ModuleType
from unittest.mock import patch

from paxos_ray import testing
from paxos_ray.durable.runtime.schedule_planner import SchedulePlanner
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE

FILE = HERE / "run-facts-2" / "jobs.pickle"


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    module = sys.modules["jobs"] = ModuleType("jobs")
    exec(compile(FILE.with_suffix(".py.txt").read_text(), "jobs.py", "exec"), vars(module))
    with testing.island() as island:
        jobs = island.actors("jobs", module.Job, hosts=1)
        cancelled = jobs["a"].work.options(run_id="r").start()
        island.advance(0)
        cancelled.cancel()

        jobs["b"].schedule("0 2 * * *")
        first = jobs["b"].work.start()
        jobs["b"].schedule.send("0 3 * * *")
        island.advance(timedelta(days=3))

        def save_unanswered(*_: object) -> list[int]:
            FILE.write_bytes(save(island, "jobs"))
            return []

        # A host answers the old schedule's last message as soon as it arrives.
        with patch.object(SchedulePlanner, "drop_missed", save_unanswered):
            first.signal("go")
            island.advance(0)


if __name__ == "__main__":
    run_neutrally(main)
