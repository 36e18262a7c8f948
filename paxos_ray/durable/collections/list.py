"""`DurableList`. Items are keyed by consecutive integers so that both ends can grow or shrink."""

import operator
from collections.abc import Callable, Iterable, Iterator, MutableSequence
from typing import Any, SupportsIndex, final, overload

from paxos_ray.durable.collections.base import DurableCollection, atomic
from paxos_ray.durable.collections.table import Expected
from paxos_ray.machines.actors.schema.item_rows import after
from paxos_ray.machines.actors.schema.keys import encode_key


@final
class DurableList[T](DurableCollection, MutableSequence[T]):
    """A list for durable actor attributes that grow large.

    A turn loads only the items it uses and stores only the items it changes, including changes made
    in place. Changes at either end and assignments to an index are fast. Inserting or deleting
    anywhere else rewrites every item up to the nearer end.

    The collection becomes a plain `list` when it is returned from a method or passed as an
    argument. Slicing, `copy` and `+` also return a plain `list`. Outside an actor, the collection
    is kept in memory.

    Args:
        items: The initial items. By default, the list is empty.

    Example:
        ```python
        class Diary:
            def __init__(self):
                self.notes = paxos_ray.DurableList[str]()

            def add(self, note):
                self.notes.append(note)
                return self.notes[-10:]

        print(island.actors("diaries", Diary)["ann"].add("rain"))  # ['rain']
        ```

    The following sections also apply to `DurableDict`.

    #### Nesting and aliasing

    A collection can be nested in a plain dict or a dataclass, but nesting it in an item of another
    collection raises `CannotSnapshot`. In a pydantic model, annotate the field with the
    collection's class. The host warns if a turn replaces a collection with a plain value, unless
    the collection was nested in another value.

    An item that is stored twice, or that is also an attribute (even a transient one), becomes a
    separate copy from the next turn on. The host warns about both cases, but not about items that
    only share parts.

    #### Use outside a turn

    An actor's collection works only during that actor's turns, including in threads that the method
    starts. At any other time, and in `__getstate__` or `__setstate__`, it raises `NoContext`.

    #### Reads and memory

    Reading an item from the island blocks the whole turn, including the other tasks of an `async`
    method. `len`, `append`, `clear`, and deleting a slice at either end need no reads. Loaded items
    stay in the host's cache (`cache_bytes`), and one actor can occupy at most half of it.

    During a turn, however, every mutable item that the method has used stays in memory, because the
    host pickles it at the end to detect changes. To process millions of mutable items, spread the
    work across several turns.

    #### Size limits

    A turn can append any amount of data to a list, or add any amount to a new or empty collection,
    although a host starts no other turns while it commits more than 4 MiB of small items. If a
    turn's other changes exceed 8 MiB, the turn raises `TooLarge` and is rolled back. From feature
    level 23, an item of at least 4 KiB counts as about 250 bytes. A workflow may exceed the limit,
    in which case its host loads and rewrites each affected collection in full.

    #### Changing the item class

    After the item class changes, each item stays stored in its old form until a turn other than a
    query uses it, which may be many releases later. Loop over the items in a migration if they must
    keep a new field's current default even when a later release changes that default. Do the same
    if you remove a field and plan to add another later, which would otherwise look like a rename.
    Reading an item that is incompatible with its class raises `MigrationFailed`, and the item is
    kept.
    """

    __slots__ = ()

    _plain_type = list

    @overload
    def __init__(self, /) -> None: ...
    @overload
    def __init__(self, items: Iterable[T], /) -> None: ...
    def __init__(self, items: Iterable[T] = (), /) -> None:
        super().__init__()
        self.extend(items)

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (), None, iter(self)

    @overload
    def __getitem__(self, index: SupportsIndex) -> T: ...
    @overload
    def __getitem__(self, index: slice) -> list[T]: ...
    @atomic
    def __getitem__(self, index: SupportsIndex | slice) -> Any:
        if not isinstance(index, slice):
            return self._table.get(self._load(self._checked(index)))
        indices = range(self._length)[index]
        return [self._table.get(self._load(each, indices)) for each in indices]

    @overload
    def __setitem__(self, index: SupportsIndex, value: T) -> None: ...
    @overload
    def __setitem__(self, index: slice, value: Iterable[T]) -> None: ...
    def __setitem__(self, index: SupportsIndex | slice, value: Any) -> None:
        if isinstance(index, slice):
            self._set_slice(index, list(value))
        else:
            self._set(index, value)

    @atomic
    def __delitem__(self, index: SupportsIndex | slice) -> None:
        if not isinstance(index, slice):
            index = slice(self._checked(index), self._checked(index) + 1)
        indices = range(self._length)[index]
        if not indices:
            return
        low, high = sorted((indices[0], indices[-1]))
        kept: list[T] = []
        if abs(indices.step) > 1:
            kept = [self[each] for each in range(low, high) if each not in indices]
        self._splice(low, high + 1, kept)

    def __iter__(self) -> Iterator[T]:
        index = 0
        while index < self._length:
            yield self[index]
            index += 1

    def __reversed__(self) -> Iterator[T]:
        index = self._length - 1
        while 0 <= index < self._length:
            yield self[index]
            index -= 1

    def __add__(self, other: list[T] | DurableList[T]) -> list[T]:
        return self.copy() + other

    def __radd__(self, other: list[T]) -> list[T]:
        return other + self.copy()

    def take(self, indexes: Iterable[SupportsIndex]) -> list[T]:
        """Return the items at these indexes, fetching the ones that are not cached together.

        The result is the same as `[self[index] for index in indexes]`, which waits for the island
        once for each item that the host has not cached.

        Args:
            indexes: The indexes, such as a list or a NumPy array. They may be negative or repeated.

        Raises:
            IndexError: An index is out of range.
        """
        return self._take(list(indexes))

    @atomic
    def append(self, value: T) -> None:
        """Add an item at the end.

        Args:
            value: The item to add.
        """
        self._table.set(self._key(self._length), value)
        self._length += 1

    def appendleft(self, value: T) -> None:
        """Add an item at the start.

        Args:
            value: The item to add.
        """
        self.insert(0, value)

    def extend(self, values: Iterable[T]) -> None:
        """Add items at the end.

        Args:
            values: The items to add, in order.
        """
        added = list(values)
        with self._lock:
            self._set_slice(slice(self._length, None), added)

    def insert(self, index: SupportsIndex, value: T) -> None:
        """Insert `value` before `index`.

        Args:
            index: The position to insert at, as in `list.insert`.
            value: The item to insert.
        """
        self._set_slice(slice(operator.index(index), index), [value])

    @atomic
    def pop(self, index: SupportsIndex = -1) -> T:
        """Remove and return an item.

        Args:
            index: The item's index. Defaults to the last item.

        Raises:
            IndexError: The index is out of range.
        """
        value = self[operator.index(index)]
        del self[index]
        return value

    def popleft(self) -> T:
        """Remove and return the first item.

        Raises:
            IndexError: The list is empty.
        """
        return self.pop(0)

    @atomic
    def remove(self, value: T) -> None:
        """Remove the first item that equals `value`.

        Args:
            value: The value to look for.

        Raises:
            ValueError: There is no such item.
        """
        del self[self.index(value)]

    @atomic
    def reverse(self) -> None:
        """Reverse the list in place. This rewrites all items."""
        self[:] = self[::-1]

    @atomic
    def sort(self, *, key: Callable[[T], Any] | None = None, reverse: bool = False) -> None:
        """Sort the items in place, as `list.sort` does. This rewrites all items.

        Args:
            key: A function that returns an item's sort key. By default, compares the items.
            reverse: Sort in descending order. Defaults to False.
        """
        items: list[Any] = self.copy()
        self[:] = sorted(items, key=key, reverse=reverse)

    def copy(self) -> list[T]:
        """Return all items as a plain `list`."""
        return self[:]

    def _fill(self, items: Any) -> None:
        self.extend(items)

    @property
    def _unused_from(self) -> str:
        return self._key(self._length)

    def _key(self, index: int) -> str:
        return encode_key(self._first + index)

    def _checked(self, index: SupportsIndex) -> int:
        """Return the equivalent non-negative index. Raises `IndexError`."""
        number = operator.index(index)
        if not -self._length <= number < self._length:
            raise IndexError(f"index {number} is out of range for {self._length:,} items")
        return number % self._length

    def _load(self, index: int, needed: range | None = None) -> str:
        """Load the item at `index` if necessary and return its key.

        The read also prefetches the other indices in `needed`, or by default the ones that a loop
        would visit next.
        """
        table = self._table
        key = self._key(index)
        if table.has_loaded(key):
            return key
        if needed is None:
            # A loop is probably running backward if it starts at the end or the next item is
            # loaded.
            is_last = index == self._length - 1
            reverse = is_last or table.has_loaded(self._key(index + 1))
            last = 0 if reverse else self._length - 1
            expected = Expected.ONE
        else:
            reverse = needed.step < 0
            last = needed[-1]
            expected = Expected.ALL if abs(needed.step) == 1 else Expected.SOME
        low, high = sorted((key, self._key(last)))
        table.read(low, after(high), reverse, expected)
        return key

    @atomic
    def _take(self, indexes: list[SupportsIndex]) -> list[T]:
        keys = [self._key(self._checked(index)) for index in indexes]
        return list(map(self._table.get_many(keys).__getitem__, keys))

    @atomic
    def _set(self, index: SupportsIndex, value: T) -> None:
        self._table.set(self._load(self._checked(index)), value)

    @atomic
    def _set_slice(self, where: slice, values: list[T]) -> None:
        indices = range(self._length)[where]
        if indices.step == 1:
            self._splice(indices.start, max(indices.start, indices.stop), values)
        elif len(indices) != len(values):
            raise ValueError(f"cannot assign {len(values)} items to a slice of {len(indices)}")
        else:
            for index, value in zip(indices, values, strict=True):
                self._set(index, value)

    def _splice(self, start: int, stop: int, values: list[T]) -> None:
        """Replace a range of items, shifting the items on whichever side is shorter.

        Loading can fail, so the items to shift are loaded before anything changes.
        """
        growth = len(values) - (stop - start)
        shift = 0  # how far the key of the first item moves down
        if growth:
            if start < self._length - stop:  # fewer items are before the range than after it
                values = self[:start] + values
                start = 0
                shift = growth
            else:
                values = values + self[stop:]
                stop = self._length
        length = self._length + growth
        if stop - start == self._length:
            self.clear()
        elif start < stop:
            self._table.remove(self._key(start), self._key(stop), stop - start)
        self._first -= shift
        self._length = length
        for index, value in enumerate(values, start):
            self._table.set(self._key(index), value)
