"""Writes a group whose deployment lists former packages and unshared models. See README.md.

python -m tests.released.module_lists
"""

from __future__ import annotations

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from paxos_ray import testing
from tests.durable.source.projects import Project
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE

FILE = HERE / "module-lists-1" / "orders.pickle"

MONEY = "class Price: pass"
MODELS = """
ModelBase = type("ModelBase", (type,), {"__module__": "django.db.models.base"})

class Invoice(metaclass=ModelBase):
    pass
"""
ORDERS = """
from paxos_ray import context, step, workflow
from shop import models
from {module} import Price

class Order:
    def reprice(self):
        self.price = Price()

    @workflow
    async def place(self):
        await step(len, "{module}")
        await context().receive("go")
"""


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    with TemporaryDirectory() as folder, testing.island() as island:
        sys.path.insert(0, folder)
        project = Project(Path(folder))
        project.write({"money.py": MONEY, "shop/models.py": MODELS})
        shop = project.release({"shop/orders.py": ORDERS.format(module="money")})
        orders = island.actors("orders", shop.Order, source=True, hosts=1)
        orders["priced"].reprice()
        orders["waiting"].place.options(run_id="r").start()
        island.advance(0)
        project.write({"money.py": None, "shop/money.py": MONEY})
        shop = project.release({"shop/orders.py": ORDERS.format(module="shop.money")})
        island.actors("orders", shop.Order, source=True, hosts=1)
        FILE.parent.mkdir(exist_ok=True)
        FILE.write_bytes(save(island, "orders"))


if __name__ == "__main__":
    run_neutrally(main)
