"""Writes a group whose step has gone on from a checkpoint to `tests/released/run-output-2`. See
README.md.

python -m tests.released.outputs
"""

from __future__ import annotations

import sys
from types import ModuleType

from paxos_ray import testing
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE
from tests.support.soon import until

FILE = HERE / "run-output-2" / "reports.pickle"


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    module = sys.modules["reports"] = ModuleType("reports")
    exec(compile(FILE.with_suffix(".py.txt").read_text(), "reports.py", "exec"), vars(module))
    with testing.island() as island:
        reports = island.actors("reports", module.Report, hosts=1)
        run = reports["a"].write.options(run_id="first").start()
        until(lambda: run.status().outputs == 4)
        FILE.write_bytes(save(island, "reports"))


if __name__ == "__main__":
    run_neutrally(main)
