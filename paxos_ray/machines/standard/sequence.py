"""The replicated sequence: unique numbers, issued individually or in ranges."""

from typing import Any

from paxos_ray.machines.context import Context
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import Standard, natural
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.values.argument_kinds import NATURAL, POSITIVE


class Sequence(Standard):
    """A sequence issues each integer once, starting at 1. It does not publish events."""

    __slots__ = ("_next",)

    kind = "sequence"

    def __init__(self) -> None:
        self._next = 1

    @change(roles.SET, count=POSITIVE)  # repeating it only leaves a gap
    def reserve(self, context: Context, count: int = 1) -> int:
        """Reserve consecutive numbers and return the first one.

        Reserving many numbers at a time reduces the number of calls. Unused numbers are lost.

        Args:
            count: How many numbers to reserve. Defaults to 1.
        """
        first = self._next
        self._next += count
        return first

    @change(roles.SET, least=NATURAL)
    def advance(self, context: Context, least: int) -> int:
        """Skip ahead and return the next number to be issued.

        The sequence never moves backward, so numbers stay unique.

        Args:
            least: The lowest number that may be issued from now on.
        """
        self._next = max(self._next, least)
        return self._next

    @query()
    def next(self) -> int:
        """Return the next number without reserving it."""
        return self._next

    def snapshot(self) -> Any:
        """Return the next number."""
        return self._next

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        self._next = natural(snapshot)
        if not self._next:
            raise ValueError
