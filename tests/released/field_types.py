"""Writes a group whose code is guarded and whose field has changed its type. See README.md.

python -m tests.released.field_types
"""

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from paxos_ray import testing
from tests.durable.source.projects import Project
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE

FILE = HERE / "deployment-4" / "orders.pickle"

ORDERS = """
class Order:
    labels: {annotation}
    seen = []

    def label(self, labels):
        self.labels = labels

    def see(self):
        list.append(self.seen, 1)
"""


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    with TemporaryDirectory() as folder, testing.island() as island:
        sys.path.insert(0, folder)
        project = Project(Path(folder))
        for key, annotation, labels in ("old", "str", "paid"), ("new", "list[str]", ["paid"]):
            shop = project.release({"shop/orders.py": ORDERS.format(annotation=annotation)})
            island.actors("orders", shop.Order, source=True, hosts=1)[key].label(labels)
        FILE.parent.mkdir(exist_ok=True)
        FILE.write_bytes(save(island, "orders"))


if __name__ == "__main__":
    run_neutrally(main)
