"""Writes a group with an open run that has large values to `tests/released/run-values-1`.

python -m tests.released.run_values
"""

from __future__ import annotations

import lzma
import pickle
import sys
from types import ModuleType

from paxos_ray import testing
from paxos_ray.handles.large_map import referenced_values
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE
from tests.support.soon import until

FILE = HERE / "run-values-1" / "jobs.pickle.xz"


def save_with_values(island, name):
    values = referenced_values(island._client)
    references = {key: content.reference for content in values for key in values[content]}
    return save(island, name), references, island._client.link.value_stores._pieces


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    module = sys.modules["jobs"] = ModuleType("jobs")
    exec(compile(FILE.with_name("jobs.py.txt").read_text(), "jobs.py", "exec"), vars(module))
    with testing.island() as island:
        work = island.actors("jobs", module.Job, hosts=1)["a"].work
        run = work.options(run_id="open").start(bytes(6 << 20))
        run.signal("data", bytes(7 << 20))
        until(lambda: "'go'" in (run.status().waits_for or ""))
        island.advance(0)
        stored = save_with_values(island, "jobs")
    FILE.write_bytes(lzma.compress(pickle.dumps(stored)))


if __name__ == "__main__":
    run_neutrally(main)
