"""`DurableDict`, a sorted mapping that is stored item by item."""

from collections.abc import (
    ItemsView,
    Iterable,
    Iterator,
    KeysView,
    Mapping,
    MutableMapping,
    ValuesView,
)
from numbers import Number
from typing import TYPE_CHECKING, Any, Self, final, overload

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.durable.collections.base import DurableCollection, atomic
from paxos_ray.machines.actors.schema import item_rows
from paxos_ray.machines.actors.schema.item_rows import END, FIRST_ITEM
from paxos_ray.machines.actors.schema.keys import ActorKey, bounds_of, decode_key, encode_key

_KEY = "a key of a DurableDict"


@final
class DurableDict[K: ActorKey, V](DurableCollection, MutableMapping[K, V]):
    """A dict for durable actor attributes that grow large.

    A turn loads only the items it uses and stores only the items it changes, including changes made
    in place. The constructor takes the same arguments as `dict`.

    Keys have the same types and order as actor keys: integers, then strings, then UUIDs. An enum
    member is stored as its value, and setting any other kind of key raises `InvalidArgument`.
    Adding a key may require a read from the island, because the key may already exist.

    The collection becomes a plain `dict` when it is returned from a method or passed as an
    argument. `copy` and `|` also return a plain `dict`. Outside an actor, the collection is kept in
    memory. See `DurableList` for the rules and costs that apply to both collections.

    Example:
        ```python
        class Warehouse:
            def __init__(self):
                self.stock = paxos_ray.DurableDict[str, int]()

            def add(self, item, count):
                self.stock[item] = self.stock.get(item, 0) + count
                return self.stock[item]

        print(island.actors("warehouses", Warehouse)["north"].add("rope", 5))  # 5
        ```
    """

    __slots__ = ()

    _plain_type = dict

    @overload
    def __init__(self, /, **more: V) -> None: ...
    @overload
    def __init__(self, items: Mapping[K, V] | Iterable[tuple[K, V]], /, **more: V) -> None: ...
    def __init__(self, items: Mapping[K, V] | Iterable[tuple[K, V]] = (), /, **more: V) -> None:
        super().__init__()
        self.update(items, **more)

    @classmethod
    def fromkeys(cls, keys: Iterable[K], value: Any = None, /) -> DurableDict[K, Any]:
        """Create a dict that maps each of `keys` to `value`.

        Args:
            keys: The new dict's keys.
            value: The value for every key. Defaults to None.
        """
        return cls((key, value) for key in keys)

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (), None, None, iter(self.items())

    @atomic
    def __contains__(self, key: object) -> bool:
        return self._find(key) is not None

    @atomic
    def __getitem__(self, key: K) -> V:
        if (encoded := self._find(key)) is None:
            raise KeyError(key)
        value: V = self._table.get(encoded)
        return value

    @atomic
    def __setitem__(self, key: K, value: V) -> None:
        encoded = encode_key(key, _KEY)
        if not self._table.exists(encoded):
            self._length += 1
        self._table.set(encoded, value)

    @atomic
    def __delitem__(self, key: K) -> None:
        if (encoded := self._find(key)) is None:
            raise KeyError(key)
        self._table.remove(encoded, item_rows.after(encoded), count=1)
        self._length -= 1

    def __iter__(self) -> Iterator[K]:
        return self._unchanged(self.scan())

    def __reversed__(self) -> Iterator[K]:
        return self._unchanged(self.scan(reverse=True))

    def __or__(self, other: Mapping[K, V]) -> dict[K, V]:
        return {**self.copy(), **other}

    def __ror__(self, other: Mapping[K, V]) -> dict[K, V]:
        return {**other, **self.copy()}

    def __ior__(self, other: Mapping[K, V]) -> Self:
        self.update(other)
        return self

    def get_many(self, keys: Iterable[K]) -> dict[K, V]:
        """Return the values of these keys, fetching the ones that are not cached together.

        Looking up the keys one by one waits for the island once for each key that the host has not
        cached.

        Args:
            keys: The keys to look up.

        Returns:
            A plain `dict` with the keys that exist, in the order given.

        Raises:
            InvalidArgument: `keys` is a single string.
        """
        if isinstance(keys, str):
            raise InvalidArgument(f"get_many takes several keys: write get_many([{keys!r:.80}])")
        return self._get_many({encoded: key for key in keys if (encoded := _encoded(key))})

    def scan(
        self, prefix: str | None = None, *, after: K | None = None, reverse: bool = False
    ) -> Iterator[K]:
        """Iterate over the keys in order. The dict may be modified during iteration.

        Args:
            prefix: Yield only string keys with this prefix.
            after: Start after this key, which does not have to exist.
            reverse: Iterate in descending order. Defaults to False.
        """
        start, bound = bounds_of(prefix)
        start = start or FIRST_ITEM
        end = bound or END
        key = None if after is None else encode_key(after, _KEY)
        while True:
            if key is not None:
                if reverse:
                    end = min(end, key)
                else:
                    start = max(start, item_rows.after(key))
            key = self._first_key(start, end, reverse)
            if key is None:
                return
            yield decode_key(key)  # type: ignore[misc]

    def keys(self) -> _Keys[K]:
        """Return a view of the keys."""
        return _Keys(self)

    def values(self) -> _Values[V]:
        """Return a view of the values."""
        return _Values(self)

    def items(self) -> _Items[K, V]:
        """Return a view of the key-value pairs."""
        return _Items(self)

    if not TYPE_CHECKING:
        pop = atomic(MutableMapping.pop)
        setdefault = atomic(MutableMapping.setdefault)

    @atomic
    def popitem(self) -> tuple[K, V]:
        """Remove and return the key-value pair with the highest key.

        Raises:
            KeyError: The dict is empty.
        """
        for key in reversed(self):
            return key, self.pop(key)
        raise KeyError("popitem(): the DurableDict is empty")

    @atomic
    def copy(self) -> dict[K, V]:
        """Return all items as a plain `dict`."""
        return dict(self.items())

    def _fill(self, items: Any) -> None:
        self.update(items)

    @property
    def _unused_from(self) -> str:
        return END if self._length else FIRST_ITEM

    def _find(self, key: object) -> str | None:
        """Return the encoded key, or None if the key does not exist."""
        encoded = _encoded(key)
        return encoded if encoded and self._table.exists(encoded) else None

    @atomic
    def _get_many(self, keys: dict[str, K]) -> dict[K, V]:
        return {keys[encoded]: value for encoded, value in self._table.get_many(keys).items()}

    @atomic
    def _first_key(self, start: str, end: str, reverse: bool) -> str | None:
        return self._table.first(start, end, reverse)

    def _unchanged(self, keys: Iterator[K]) -> Iterator[K]:
        """Yield `keys`, raising `RuntimeError` if the size changes, as `dict` does."""
        length = self._length
        for key in keys:
            yield key
            if self._length != length:
                raise RuntimeError("the DurableDict changed size during iteration: use scan()")


def _encoded(key: object) -> str | None:
    """Encode a key for a lookup. Returns None if no `DurableDict` could contain it."""
    try:
        number: Any = key  # as in a dict, 1.0 and True find the key 1
        is_whole = type(key) is not str and isinstance(key, Number) and int(number) == number
        return encode_key(int(number) if is_whole else key)
    except InvalidArgument, ArithmeticError, TypeError, ValueError:
        return None


class _View:
    _mapping: DurableDict[Any, Any]

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (), None, iter(self)  # type: ignore[call-overload]


class _Keys[K: ActorKey](_View, KeysView[K]):
    def __reversed__(self) -> Iterator[K]:
        yield from reversed(self._mapping)


class _Values[V](_View, ValuesView[V]):
    def __reversed__(self) -> Iterator[V]:
        return (self._mapping[key] for key in reversed(self._mapping))


class _Items[K: ActorKey, V](_View, ItemsView[K, V]):
    def __reversed__(self) -> Iterator[tuple[K, V]]:
        return ((key, self._mapping[key]) for key in reversed(self._mapping))
