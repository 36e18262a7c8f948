"""The replicated sequence: unique numbers, one or a range at a time."""

from __future__ import annotations

from typing import Any

from paxos_ray.machines.context import Context
from paxos_ray.machines.standard.base import Standard, natural
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.values.argument_kinds import NATURAL, POSITIVE


class Sequence(Standard):
    """The integers from 1 on, each issued once. It publishes no events."""

    __slots__ = ("_next",)

    kind = "sequence"

    def __init__(self) -> None:
        self._next = 1

    @change(count=POSITIVE)
    def reserve(self, context: Context, count: int = 1) -> int:
        """Take `count` numbers, and return the first. A client can take many at once, so as to ask
        less often; numbers that it does not use are lost."""
        first = self._next
        self._next += count
        return first

    @change(least=NATURAL)
    def advance(self, context: Context, least: int) -> int:
        """Issue no number below `least` from now on, and return the next number. It never
        decreases, so numbers stay unique."""
        self._next = max(self._next, least)
        return self._next

    @query()
    def next(self) -> int:
        """The next number."""
        return self._next

    def snapshot(self) -> Any:
        """The next number."""
        return self._next

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        self._next = natural(snapshot)
        if not self._next:
            raise ValueError
