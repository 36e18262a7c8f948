"""The replicated list: ordered values that are added and removed at either end."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, cast

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import OutOfRange
from paxos_ray.machines.level import Feature
from paxos_ray.machines.paging.deferred_free import release
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import Standard, check_quota, check_replacement
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.values.argument_kinds import INTEGER, PLAIN, SEVERAL, maybe
from paxos_ray.machines.values.limits import all_plain
from paxos_ray.machines.values.paged_snapshot import Frozen, thaw
from paxos_ray.machines.values.reprs import describe_number

_ADD: Final = replace(roles.WRITE, effect=roles.Effect.ADD)


class List[V = Any](Standard):
    """Values can be added and removed only at the ends, but replaced anywhere.

    This keeps all calls fast, however long the list is. Indices count from 0, or backward from -1.

    #### Events

    Events have no key, and their indices are never negative.

    - `("added", index, value)`
    - `("removed", index, value)`
    - `("set", index, value)`
    - `("trimmed", start, end)` when only the values from `start` up to but not including `end`
      remain
    """

    __slots__ = ("_first", "_rows")

    kind = "list"
    since = Feature.COLLECTIONS

    def __init__(self) -> None:
        self._rows: Pages[int, tuple[V]] = Pages()  # keyed by consecutive numbers
        self._first = 0  # the number of the first value, or of the next one if there is none

    @change(_ADD, value=PLAIN)
    def append(self, context: Context, value: V) -> int:
        """Add a value to the end and return the new length.

        Args:
            value: The value to add.
        """
        check_quota(context)
        index = len(self._rows)
        self._rows[self._first + index] = (value,)
        context.publish(("added", index, value))
        return index + 1

    @change(replace(roles.WRITE, effect=roles.Effect.ADD_MANY), values=SEVERAL)
    def extend(self, context: Context, values: Sequence[V]) -> int:
        """Atomically add several values to the end and return the new length.

        Args:
            values: The values to add.
        """
        for value in values:
            self.append(context, value)
        return len(self._rows)

    @change(_ADD, value=PLAIN)
    def appendleft(self, context: Context, value: V) -> int:
        """Add a value to the front and return the new length.

        Args:
            value: The value to add.
        """
        check_quota(context)
        self._first -= 1
        self._rows[self._first] = (value,)
        context.publish(("added", 0, value))
        return len(self._rows)

    @change(roles.WRITE)
    def pop(self, context: Context) -> V:
        """Remove and return the last value.

        Raises:
            OutOfRange: The list is empty.
        """
        return self._remove(context, len(self._rows) - 1)

    @change(roles.WRITE)
    def popleft(self, context: Context) -> V:
        """Remove and return the first value.

        Raises:
            OutOfRange: The list is empty.
        """
        value = self._remove(context, 0)
        self._first += 1
        return value

    @change(roles.WRITE, index=INTEGER, value=PLAIN)
    def set(self, context: Context, index: int, value: V) -> V:
        """Replace the value at an index and return the old value.

        Args:
            index: The index. Negative indices count from the end.
            value: The new value.

        Raises:
            OutOfRange: There is no value at this index.
        """
        number = self._number(index)
        (before,) = self._rows[number]
        check_replacement(context, before, value)
        self._rows[number] = (value,)
        context.publish(("set", number - self._first, value))
        return before

    @change(roles.WRITE, start=INTEGER, end=maybe(INTEGER))
    def trim(self, context: Context, start: int, end: int | None = None) -> int:
        """Keep only the slice `[start:end]` and return the number of values removed.

        Args:
            start: The index of the first value to keep.
            end: The index to stop before. Defaults to the end of the list.
        """
        low, high, _ = slice(start, end).indices(len(self._rows))
        high = max(low, high)
        removed = len(self._rows) - (high - low)
        if removed:
            release(self._rows.cut(self._first + high))
            release(self._rows.cut(None, self._first + low))
            self._first += low
            context.publish(("trimmed", low, high))
        return removed

    @change(replace(roles.WRITE, is_cleanup=True, effect=roles.Effect.CLEAR))
    def clear(self, context: Context) -> int:
        """Remove all values and return how many were removed."""
        return self.trim(context, 0, 0)

    @query(index=INTEGER)
    def get(self, index: int) -> V:
        """Return the value at an index.

        Args:
            index: The index. Negative indices count from the end.

        Raises:
            OutOfRange: There is no value at this index.
        """
        (value,) = self._rows[self._number(index)]
        return value

    @query(start=INTEGER, end=maybe(INTEGER))
    def items(self, start: int = 0, end: int | None = None) -> list[V]:
        """Return the values in the slice `[start:end]`.

        Args:
            start: The index of the first value. Defaults to 0.
            end: The index to stop before. Defaults to the end of the list.
        """
        low, high, _ = slice(start, end).indices(len(self._rows))
        rows = self._rows.items(self._first + low, self._first + max(low, high))
        return [value for _, (value,) in rows]

    @query()
    def size(self) -> int:
        """Return the number of values."""
        return len(self._rows)

    def snapshot(self) -> Any:
        """Return the first value's number and all values, keyed by number."""
        return self._first, Frozen(self._rows)

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        self._first, rows = snapshot
        if type(self._first) is not int:
            raise TypeError
        for numbers, (values,) in thaw(rows, 1):
            begin = self._first + len(self._rows)
            if tuple(numbers) != tuple(range(begin, begin + len(numbers))) or not all_plain(values):
                raise ValueError
            self._rows.extend(numbers, list(zip(values, strict=True)))

    def _number(self, index: int) -> int:
        length = len(self._rows)
        if not -length <= index < length:
            state = f"the list has {length:,} values" if length else "the list is empty"
            raise OutOfRange(f"there is nothing at index {describe_number(index)}: {state}")
        return self._first + index + (length if index < 0 else 0)

    def _remove(self, context: Context, index: int) -> V:
        if not self._rows:
            raise OutOfRange("the list is empty")
        (value,) = self._rows.pop(self._first + index)
        context.publish(("removed", index, value))
        return cast("V", value)
