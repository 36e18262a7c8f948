"""Encodes large plain data one column at a time, for the digests of steps and of calls.

A digest's own walk makes several Python calls for each value. A *column* holds many values, such as
all the prices in a list of orders, so one loop can encode them. The bytes are exactly those of the
walk, so it never matters which of the two encoded a value.

No library's encoder would do. JSON confuses `{1: 2}` with `{"1": 2}`, pickles depend on sharing and
order, and neither gives the digests that are already stored.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice, repeat
from operator import itemgetter
from typing import Any, Final

CONTAINERS: Final = list, tuple, dict
MIN_ITEMS: Final = 16
"""The length from which a container is worth encoding by columns."""

_MAX_DEPTH: Final = 24

type Column = list[Any]
type Encodings = Iterable[bytes]


class NotPlain(Exception):
    """Only the digest's own walk can encode the value."""


class ColumnEncoder:
    """Splits containers into columns. A subclass supplies one digest's encodings."""

    def __init__(self) -> None:
        self._visited: set[int] = set()
        self._encodings: dict[int, bytes] = {}
        self._alive: list[Column] = []  # so that no ID is reused
        self._depth = 0
        self._has_failed = False

    def encode(self, container: Any) -> bytes | None:
        """Return the encoding of one of the `CONTAINERS`, or None if it is not plain.

        After one failure, this always returns None. Otherwise, a graph would be read once per node.
        """
        if not self._has_failed:
            try:
                return next(iter(self.column([container])))
            except NotPlain:
                self._has_failed = True
        return None

    def _others(self, values: Column) -> Encodings:
        """Encode values that have one type, which is not among the `CONTAINERS`."""
        raise NotImplementedError

    def _sequences(self, kind: type, contents: Encodings) -> Encodings:
        """Encode lists or tuples, given the joined encodings of each one's items."""
        raise NotImplementedError

    def _pairs(self, keys: Encodings, values: Encodings) -> Encodings:
        """Encode the items of dicts."""
        raise NotImplementedError

    def _dicts(self, rows: Iterable[Encodings], sizes: list[int]) -> Encodings:
        """Encode dicts, given the `_pairs` of each in the order of their encoded keys."""
        raise NotImplementedError

    def _table(self, keys: list[bytes], columns: list[Encodings], sizes: list[int]) -> Encodings:
        """Encode dicts that have the same keys, given the sorted keys and a column for each."""
        pairs = map(self._pairs, map(repeat, keys), columns)
        return self._dicts(zip(*pairs, strict=True), sizes)

    def column(self, values: Column) -> Encodings:
        """Encode each value. Raises `NotPlain`, possibly while the result is being read."""
        kinds = set(map(type, values))
        if len(kinds) == 1:
            if dict in kinds:
                return self._nested(values, self._split_dicts)
            if list in kinds or tuple in kinds:
                return self._nested(values, self._split_sequences)
            return self._others(values)
        return _in_groups(self.column, values, list(map(type, values)))

    def _nested(self, values: Column, encode: Callable[[Column], Encodings]) -> Encodings:
        """Encode values that have parts. A cycle ends at the depth limit.

        Remembering encodings is slow, so it starts only when a column repeats a value.
        """
        if self._depth == _MAX_DEPTH:
            raise NotPlain
        self._depth += 1
        self._alive.append(values)
        expected = len(self._visited) + len(values)
        self._visited.update(map(id, values))
        if len(self._visited) == expected:
            encodings = list(encode(values))
        else:
            known = self._encodings
            if new := {id(value): value for value in values if id(value) not in known}:
                known.update(zip(new, encode(list(new.values())), strict=True))
            encodings = [known[id(value)] for value in values]
        self._depth -= 1
        return encodings

    def _split_sequences(self, sequences: Column) -> Encodings:
        rows = rows_of(self.column(list(chain.from_iterable(sequences))), map(len, sequences))
        return self._sequences(type(sequences[0]), map(b"".join, rows))

    def _split_dicts(self, dicts: Column) -> Encodings:
        # Only these keys are the same if they are equal.
        if not {str, int}.issuperset(map(type, chain.from_iterable(dicts))):
            raise NotPlain
        distinct = list(set().union(*dicts))  # their order has no effect
        labels = dict(zip(distinct, self.column(distinct), strict=True))
        sizes = list(map(len, dicts))
        if 0 < len(labels) == min(sizes) <= len(dicts):
            distinct.sort(key=labels.__getitem__)
            columns = [self.column(list(map(itemgetter(key), dicts))) for key in distinct]
            return self._table(sorted(labels.values()), columns, sizes)
        if len(dicts) >= 2 * MIN_ITEMS:
            shapes = list(map(tuple, dicts))
            if 1 < len(set(shapes)) <= len(dicts) // MIN_ITEMS:
                return _in_groups(self._split_dicts, dicts, shapes)
        orders = [sorted(each, key=labels.__getitem__) for each in dicts]
        values = [each[key] for each, order in zip(dicts, orders, strict=True) for key in order]
        encoded_keys = map(labels.__getitem__, chain.from_iterable(orders))
        return self._dicts(rows_of(self._pairs(encoded_keys, self.column(values)), sizes), sizes)


def grouped[K](values: Iterable[Any], labels: Iterable[K]) -> dict[K, Column]:
    """Split values into a column for each label, given each value's label."""
    columns: dict[K, Column] = defaultdict(list)
    for value, label in zip(values, labels, strict=True):
        columns[label].append(value)
    return columns


def _in_groups(encode: Callable[[Column], Encodings], values: Column, labels: Column) -> Encodings:
    """Encode the values that have the same label together."""
    encodings = {label: iter(encode(column)) for label, column in grouped(values, labels).items()}
    return map(next, map(encodings.__getitem__, labels))


def utf8(texts: Column) -> list[bytes]:
    """Encode strings, including any lone surrogates."""
    try:
        return list(map(str.encode, texts))
    except UnicodeEncodeError:
        return [text.encode("utf-8", "surrogatepass") for text in texts]


def rows_of[T](items: Iterable[T], sizes: Iterable[int]) -> Iterator[Iterable[T]]:
    """Split items into rows of these sizes. Each row must be read before the next."""
    return map(islice, repeat(iter(items)), sizes)
