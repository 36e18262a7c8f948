"""The replicated set: unique values in insertion order."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from paxos_ray.machines.context import MANY_EVENTS, Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.paging.deferred_free import release
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.paging.weighing import Weighing
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import Standard, check_quota, first, natural, within_bytes
from paxos_ray.machines.standard.method_spec import change, compares, query
from paxos_ray.machines.standard.roles import Arguments
from paxos_ray.machines.values.argument_kinds import NATURAL, PLAIN, POSITIVE, SEVERAL, maybe
from paxos_ray.machines.values.digest import canonical
from paxos_ray.machines.values.limits import all_plain
from paxos_ray.machines.values.paged_snapshot import Frozen, thaw

_OWN_KEY_TYPES = frozenset((int, str))
"""The types whose values serve as their own keys in `_numbers`.

Any other value is keyed by its canonical bytes, because Python considers `True` and `1.0` equal to
1 and cannot hash a list.
"""

_INDEX_BYTES = 50  # per value


def _value(arguments: Arguments) -> Iterator[tuple[None, Any]]:
    yield None, arguments["value"]


def _values(arguments: Arguments) -> Iterator[tuple[None, Any]]:
    return ((None, value) for value in arguments["values"])


class Set[V = Any](Standard):
    """A set stores each value once, in insertion order.

    As in a map, two values are equal if they have the same type and compare equal in Python, so
    `True` does not equal `1`.

    The events `("added", value)` and `("removed", value)` are keyed by the value.
    """

    __slots__ = ("_last", "_numbers", "_values")

    kind = "set"
    since = Feature.COLLECTIONS

    def __init__(self) -> None:
        self._last = 0  # the highest number ever assigned to a value
        self._values: Pages[int, tuple[V]] = Pages()  # keyed by number
        self._numbers: dict[Any, int] = {}

    @compares(_value)
    @change(replace(roles.SET, effect=roles.Effect.ADD), value=PLAIN)
    def add(self, context: Context, value: V) -> bool:
        """Add a value and return whether it was new.

        Args:
            value: The value to add.
        """
        key = _key(value)
        if key in self._numbers:
            return False
        check_quota(context)
        self._last = self._numbers[key] = number = self._last + 1
        self._values[number] = (value,)
        context.publish(("added", value), value)
        return True

    @compares(_values)
    @change(replace(roles.SET, effect=roles.Effect.ADD_MANY), values=SEVERAL)
    def add_many(self, context: Context, values: Sequence[V]) -> int:
        """Atomically add several values and return how many were new.

        Args:
            values: The values to add.
        """
        return sum([self.add(context, value) for value in values])

    @compares(_value)
    @change(roles.DELETE, value=PLAIN)
    def remove(self, context: Context, value: V) -> bool:
        """Remove a value and return whether the set contained it.

        Args:
            value: The value to remove.
        """
        number = self._numbers.pop(_key(value), None)
        if number is None:
            return False
        (stored,) = self._values.pop(number)
        context.publish(("removed", stored), stored)
        return True

    @compares(_values)
    @change(roles.DELETE, values=SEVERAL)
    def remove_many(self, context: Context, values: Sequence[V]) -> int:
        """Atomically remove several values and return how many the set contained.

        Args:
            values: The values to remove.
        """
        return sum([self.remove(context, value) for value in values])

    @change(replace(roles.DELETE, effect=roles.Effect.CLEAR))
    def clear(self, context: Context) -> int:
        """Remove all values and return how many were removed."""
        count = len(self._values)
        if count > MANY_EVENTS:
            context.miss()
        else:
            for value in self.members():
                context.publish(("removed", value), value)
        release(self._values)
        self._values, self._numbers = Pages(), {}
        return count

    @compares(_value)
    @query(value=PLAIN)
    def contains(self, value: V) -> bool:
        """Return whether the set contains a value.

        Args:
            value: The value to look up.
        """
        return _key(value) in self._numbers

    @query()
    def size(self) -> int:
        """Return the number of values."""
        return len(self._values)

    @query()
    def members(self) -> list[V]:
        """Return all values in insertion order."""
        return [value for _, (value,) in self._values.items()]

    @query(limit=POSITIVE, cursor=NATURAL, limit_bytes=maybe(POSITIVE))
    def page(
        self, limit: int = 1_000, cursor: int = 0, limit_bytes: int | None = None
    ) -> tuple[list[V], int | None]:
        """Return one page of values.

        Args:
            limit: Maximum number of values to return. Defaults to 1,000.
            cursor: The cursor from the previous call. By default, starts with the first value.
            limit_bytes: If given, the page also ends at about this size in bytes, but includes at
                least one value.

        Returns:
            A list of values and the cursor for the next page, which is None if there are no more
            values.
        """
        rows = first(self._values.items(cursor + 1), limit)
        page = list(rows if limit_bytes is None else within_bytes(rows, limit_bytes))
        last = page[-1][0] if page else cursor
        has_more = self._values.count(last + 1) > 0
        return [value for _, (value,) in page], last if has_more else None

    def weighing(self) -> Weighing:
        """See `Standard.weighing`. The index is too large to be read each time."""
        return _INDEX_BYTES * len(self._numbers) + (yield from self._values.weighing())

    def snapshot(self) -> Any:
        """Return the highest number ever assigned and all values, keyed by number."""
        return self._last, Frozen(self._values)

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        last, stored = snapshot
        self._last, before = natural(last), 0
        for numbers, (values,) in thaw(stored, 1):
            if not before < natural(numbers[0]) <= natural(numbers[-1]) <= last:
                raise ValueError
            if not all_plain(values):
                raise ValueError
            before = numbers[-1]
            self._values.extend(numbers, list(zip(values, strict=True)))
            self._numbers.update(zip(map(_key, values), numbers, strict=True))
        if len(self._numbers) != len(self._values):
            raise ValueError


def _key(value: Any) -> Any:
    return value if type(value) in _OWN_KEY_TYPES else canonical(value)
