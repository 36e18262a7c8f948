"""Writes a group whose actors have out-of-band buffers. See README.md.

python -m tests.released.models
"""

import sys
from importlib import import_module

from paxos_ray import query, testing
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE

FILE = HERE / "actor-state-4" / "models.pickle"


class Model:
    def fill(self, library):
        """Keep a buffer of two chunks, and either an immutable one or several small ones."""
        content = bytearray(b"0123456789" * 7_000)
        if library == "builtins":
            self.parts = [content, bytes(content)]
            return
        module = import_module(library)
        whole = module.frombuffer(content, dtype=module.uint8)
        sizes = 70_000, 60_000, 6_000, 7_000, 10
        self.parts = [whole[:size] + number for number, size in enumerate(sizes)]

    def change(self):
        self.parts[0][-1] = 0

    @query
    def read(self):
        return [
            (type(part).__name__, bytes(map(int, part[::99])), int(part[-1])) for part in self.parts
        ]


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    with testing.island() as island:
        group = island.actors("models", Model, hosts=1)
        for library in "builtins", "numpy", "torch":
            group[library].fill(library)
        FILE.parent.mkdir(exist_ok=True)
        FILE.write_bytes(save(island, "models"))


if __name__ == "__main__":
    run_neutrally(main)
