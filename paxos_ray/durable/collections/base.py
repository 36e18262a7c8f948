"""The shared base of `DurableList` and `DurableDict`."""

import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from copy import deepcopy
from functools import wraps
from reprlib import recursive_repr
from typing import Any, ClassVar, NamedTuple, Self, cast

from paxos_ray.durable.collections.table import ItemTable
from paxos_ray.machines.errors import NoContext, TurnCancelled

being_pickled: ContextVar[bool] = ContextVar("paxos_ray state pickling", default=False)
"""Whether actor state is being pickled or unpickled, which may be only a dry run."""


class Reference(NamedTuple):
    """The placeholder that represents a collection in stored actor state.

    `kind` is `"list"` or `"dict"`. `first` is the key of a list's first item.
    """

    kind: str
    number: int
    first: int
    length: int


def atomic[Method: Callable[..., Any]](method: Method) -> Method:
    """Lock a method that uses the item table, since a turn's threads can share a collection."""

    @wraps(method)
    def guarded(self: DurableCollection, /, *args: Any, **kwargs: Any) -> Any:
        with self._lock:
            if self._table.source is not None:
                self._table.source.check_open(self._table)
                if being_pickled.get():
                    raise NoContext(
                        "__getstate__ and __setstate__ cannot use the items of a collection. "
                        "Compute an index in a transient attribute, and change items in a migration"
                    )
            return method(self, *args, **kwargs)

    return cast(Method, guarded)


class DurableCollection:
    """The base class of `DurableList` and `DurableDict`.

    `ActorCollections` also uses its private members.
    """

    __slots__ = ("_first", "_length", "_lock", "_table")

    _plain_type: ClassVar[type[Any]]

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._table = ItemTable()
        self._first = 0
        self._length = 0

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        if DurableCollection not in cls.__bases__:
            raise TypeError(
                f"{cls.__name__} cannot inherit from a durable collection: store the collection "
                "in an attribute instead"
            )

    def __len__(self) -> int:
        return self._length

    @recursive_repr()
    def __repr__(self) -> str:
        with suppress(NoContext, TurnCancelled):
            return f"{type(self).__name__}({self})"
        return f"<{type(self).__name__} of {self._length:,} items>"

    def __str__(self) -> str:
        return repr(self.copy())

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, (type(self), self._plain_type)):
            return NotImplemented
        if other is self:
            return True
        # Comparing the lengths first can save loading all items.
        return len(other) == self._length and self.copy() == other

    __hash__ = None  # type: ignore[assignment]

    def __copy__(self) -> Self:
        return self._of(self.copy())

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        if being_pickled.get():  # `__getstate__` copies the attributes
            return self
        duplicate = type(self)()
        memo[id(self)] = duplicate  # before the items, which may refer to this collection
        duplicate._fill(deepcopy(self.copy(), memo))  # noqa: SLF001 - same class
        return duplicate

    @classmethod
    def __get_pydantic_core_schema__(cls, _source: Any, _handler: Any) -> Any:
        """Build a pydantic field's collection from a plain list or dict.

        The items are not validated, because that would load all of them.
        """
        from pydantic_core import core_schema

        as_plain = core_schema.plain_serializer_function_ser_schema(cls.copy)
        return core_schema.no_info_after_validator_function(
            cls._of, core_schema.any_schema(), serialization=as_plain
        )

    @classmethod
    def _of(cls, items: Any) -> Self:
        if isinstance(items, cls):
            return items
        if not isinstance(items, cls._plain_type):
            raise ValueError(f"it must be a {cls._plain_type.__name__}")
        made = cls()
        made._fill(items)
        return made

    @atomic
    def clear(self) -> None:
        """Remove all items without loading them."""
        if self._length:
            # The new table gets a new number, and the old table is deleted (see `owner`).
            self._table = ItemTable()
            self._first = 0
            self._length = 0

    def copy(self) -> Any:
        """Return all items as a plain `list` or `dict`."""
        raise NotImplementedError

    def _fill(self, items: Any) -> None:
        raise NotImplementedError

    @property
    def _unused_from(self) -> str:
        """The start of the key range in which the collection has no items and would ignore any."""
        raise NotImplementedError

    @property
    def _reference(self) -> Reference:
        return Reference(self._plain_type.__name__, self._table.number, self._first, self._length)
