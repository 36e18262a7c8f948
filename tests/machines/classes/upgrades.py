"""Gives a deployed object another class, also after a move to another Python."""

import pickle
from collections.abc import Callable
from typing import Any

from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.classes.upgrade import successor_of
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.user_code.stored_code import PYTHON
from tests.machines.shop import Shop


def agree(shop: Shop) -> None:
    """Check that replicas that have applied the whole log, or have loaded a snapshot, are equal."""
    shop.twin()
    replayed = shop.log.replay(Replica())
    assert replayed.digests() == shop.replica.digests()


def upgrade(
    shop: Shop,
    cls: type,
    migrate: Any = None,
    present: str = "",
    name: str = "x",
    check: Callable[[Shop], None] = agree,
) -> Any:
    present = present or shop.replica.query("", "describe", (name,)).get("fingerprint", "")
    (reply,) = shop.send(("", "upgrade", (name, present, *successor_of(cls, migrate))))
    check(shop)
    return value_of(reply)


HOOKS = """
    def due(self):
        return 500 if "ticked" not in self.items else None
    def tick(self):
        self.items["ticked"] = Item(1)
    def session_ended(self, session):
        self.items["ended"] = Item(1)
"""


def of_another_python(packed: bytes) -> bytes:
    """Mark the functions in a pickle as compiled by another Python."""
    return packed.replace(b"\x8c\x04" + PYTHON.encode(), b"\x8c\x042.77")


def move(shop: Shop) -> None:
    """Continue with a snapshot that claims to be of another Python, whose code cannot run here."""
    snapshot: Any = pickle.loads(pickle.dumps(shop.replica.snapshot()))
    for state in snapshot["objects"]["object"].values():
        state["python"] = "2.7"
        state["class"] = of_another_python(state["class"])
    shop.log.replica = Replica()
    shop.replica.restore(snapshot)


def follow(shop: Shop) -> None:
    """Check that a newcomer with a snapshot of the present state is equal."""
    shop.twin()


def wake(shop: Shop, cls: type, migrate: Any = None) -> Any:
    return upgrade(shop, cls, migrate, check=follow)  # the log began with another Python
