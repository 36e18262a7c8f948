"""Writes a group whose items are in a full and a sparse pack to `tests/released/packs-1`.

python -m tests.released.packs
"""

import lzma
import pickle
import sys
from types import ModuleType

from paxos_ray import testing
from tests.released.paths import run_neutrally
from tests.released.run_values import save_with_values
from tests.released.shop import HERE

FILE = HERE / "packs-1" / "shelves.pickle.xz"


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    module = sys.modules["shelves"] = ModuleType("shelves")
    exec(compile(FILE.with_name("shelves.py.txt").read_text(), "shelves.py", "exec"), vars(module))
    with testing.island() as island:
        shelf = island.actors("shelves", module.Shelf, hosts=1)["a"]
        shelf.fill(range(100), 1)
        shelf.fill(range(70), 2)
        stored = save_with_values(island, "shelves")
    FILE.write_bytes(lzma.compress(pickle.dumps(stored)))


if __name__ == "__main__":
    run_neutrally(main)
