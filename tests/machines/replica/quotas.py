"""A replica and a growing class, for the tests of quotas."""

from typing import Any

import paxos_ray
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import REGISTRY, encode_raise
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop

LIMIT = 10_000


@paxos_ray.replicated
class Notes:
    def __init__(self) -> None:
        self.notes: list[bytes] = []

    def add(self, size: int) -> None:
        self.notes.append(bytes(size))

    @paxos_ray.shrinks
    def clear(self) -> None:
        self.notes.clear()


def new_shop(level: int = LEVEL) -> Shop:
    shop = Shop(ScriptedLog())
    shop.log.append(encode_raise(level, ()))
    return shop


def call(shop: Shop, method: str, *arguments: Any) -> Any:
    """Call the object that has the name of its kind, or the registry."""
    kind, _, _ = method.rpartition(".")
    return value_of(*shop.send((REGISTRY if kind == "messages" else kind, method, arguments)))
