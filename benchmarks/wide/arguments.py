"""The user code of the rows that pass large arguments, whose digests take most of the time."""

from dataclasses import dataclass
from typing import Any

from paxos_ray import step, workflow

PASSES = 10


@dataclass(frozen=True)
class FrozenRecord:
    """A record whose content identifies a step."""

    id: int
    name: str
    price: float


@dataclass
class MutableRecord:
    """A record whose fields are compared separately, before and after a step."""

    id: int
    name: str
    price: float


def records(kind: str, count: int) -> list[Any]:
    """Return this many different records of the kind `dict`, `frozen` or `mutable`."""
    make: Any = {"dict": dict, "frozen": FrozenRecord, "mutable": MutableRecord}[kind]
    return [make(id=number, name=f"item {number}", price=number / 4) for number in range(count)]


async def length(values: list[Any]) -> int:
    """Do almost nothing."""
    return len(values)


class Reader:
    """A durable actor."""

    def read(self, values: list[Any]) -> None:
        """Do nothing."""

    @workflow
    async def pass_records(self, kind: str, count: int) -> None:
        """Pass new lists of the same records to `PASSES` steps."""
        values = records(kind, count)
        for _ in range(PASSES):
            await step(length, list(values))

    @workflow
    async def chat(self, steps: int, has_keys: bool) -> None:
        """Pass a history that grows by one message to each step."""
        history = []
        for number in range(steps):
            history.append({"role": "user", "content": f"message {number} " + "word " * 40})
            await (step.options(key="reply") if has_keys else step)(length, history)
