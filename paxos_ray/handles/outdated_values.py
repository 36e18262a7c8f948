"""Refuses to compare values with those that another version of their type stored.

The island compares stored forms. Once a model has a new field with a default, an old value reads
as equal to a new one but is stored differently. The result of a comparison does not show that, so
the client reads the stored values: a set's members, page by page, or a map's compared keys.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from types import NoneType
from typing import TYPE_CHECKING, Any, Final

from paxos_ray.client.client import Client
from paxos_ray.client.home import IslandId
from paxos_ray.client.read_batches import Consistency
from paxos_ray.client.response import Response
from paxos_ray.handles.typed import CheckedResponse, UnreadableValue, after
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.standard.base import declaration_of
from paxos_ray.machines.standard.method_spec import MethodSpec
from paxos_ray.machines.values.digest import same
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import PaxosError

if TYPE_CHECKING:
    from paxos_ray.handles.value_type import ValueType

_PAGE_MEMBERS: Final = 1_000
_PAGE_BYTES: Final = 256 << 10
_PAGE_INTERVAL_S: Final = 1.0
_INTERVAL_S: Final = 60.0  # after the last page
_UNCHECKED: Final = {"set": (NoneType, str), "map": (NoneType, str, int, bool)}
"""The types of compared values that are not worth a read. A map needs one for each comparison."""

_REFUSAL: Final = (
    "the {kind} {name!r} contains a value that another version of {of} stored, such as one with "
    "other fields, so the comparison could be wrong. The call changed nothing. Stop the programs "
    "that use the {kind}, and rewrite its values with the newest {of}:\n"
    "typed = island.{kind}({name!r}, of={of})\n"
)
_REWRITES: Final = {
    # Add before removing, so that a crash loses nothing.
    "set": (
        "plain, scratch = island.set(typed.name), island.set(typed.name + ' (rewriting)')\n"
        "for member in typed.scan():  # safe to rerun\n"
        "    island.set(scratch.name, of={of}).add(member)\n"
        "for stored in scratch.scan():\n"
        "    plain.add(stored)  # an outdated member moves to the end\n"
        "for stored in plain.scan():\n"
        "    if not scratch.contains(stored):\n"
        "        plain.remove(stored)\n"
        "island.retire(scratch.name)"
    ),
    "map": (
        "plain, scratch = island.map(typed.name), island.map(typed.name + ' (rewriting)')\n"
        "for key, value, _ in typed.scan():  # safe to rerun\n"
        "    island.map(scratch.name, of={of}).put('value', value)\n"
        "    plain.compare_and_set(key, plain.get(key), scratch.get('value'))  # keeps its TTL\n"
        "island.retire(scratch.name)"
    ),
}


def is_comparison(method: str) -> bool:
    """Return whether a method compares an argument with stored values."""
    spec = declaration_of(method).spec
    return spec is not None and spec.compared_values is not None


def check_comparable(kind: str, spec: MethodSpec) -> None:
    """Raise `TypeError` if a method compares values that this module cannot read."""
    if spec.compared_values is not None and kind not in _REWRITES:
        raise TypeError(f"{kind}.{spec.name} compares values, so add its kind to {__name__}")


class _Scan:
    """How far this process has checked one set for one value type.

    Members are read oldest first. Once one has the same shape as a compared value and is not
    outdated, this version of the type stored it, so no outdated copy of the value can follow.
    """

    def __init__(self) -> None:
        self.cursor = 0  # of the next page. It stays at the last page, which new members follow
        self.shapes: set[int] | None = set()  # those seen so far, or None after the last page
        self.pause = Deadline(0)  # until the next check in the background

    def covers(self, values: list[Any]) -> bool:
        """Return whether the members read so far rule out outdated copies of these values."""
        return (shapes := self.shapes) is None or shapes.issuperset(map(_shape_of, values))


@lru_cache(maxsize=4096)
def _scan_of(_island: IslandId, _name: str, _type: object) -> _Scan:
    return _Scan()


def _shape_of(value: Any) -> int:
    """Return a hash of a plain value's types and dict keys."""
    if isinstance(value, dict):
        return hash(frozenset((key, _shape_of(part)) for key, part in value.items()))
    if isinstance(value, list | tuple | set | frozenset):
        return hash((type(value), frozenset(map(_shape_of, value))))
    return hash(type(value))


class Comparison:
    """Checks a call to a method for which `is_comparison` is true."""

    def __init__(self, client: Client, operation: Operation, value_type: ValueType) -> None:
        self._client = client
        self._type = value_type
        self._name, method, arguments = operation
        self._kind = method.partition(".")[0]
        self.is_checked_after = method in ("set.contains", "map.compare_and_set")
        """Whether only False can be wrong and has no effect, so that `check_after` is enough."""
        spec = declaration_of(method).spec
        assert spec is not None and spec.compared_values is not None
        self._compared: dict[Any, list[Any]] = {}  # a set's values have the key None
        for key, value in spec.compared_values(spec.named(arguments)):
            if type(value) not in _UNCHECKED[self._kind]:
                self._compared.setdefault(key, []).append(value)
        try:
            self._scan = _scan_of(client.island_id, self._name, value_type.of)
        except TypeError:  # `Annotated` may contain something that cannot be hashed
            self._scan = _scan_of(client.island_id, self._name, value_type.name)

    def rounds(self) -> Iterator[list[Operation]]:
        """Yield the queries to `check` before asking for the next ones.

        The rest of a set is checked in the background, in case two versions of a type share it.
        """
        if not self._compared:
            return
        if self._kind == "map":
            yield [(self._name, "map.entry", (key,)) for key in self._compared]
        elif not self._scan.covers(self._compared[None]):
            while not self._scan.covers(self._compared[None]):
                yield [self._next_page()]
        elif self._scan.pause.expired:
            self._scan.pause = Deadline(_INTERVAL_S)
            read = self._client.read_unthrottled(query := self._next_page())
            after(read, partial(self._recheck, query, read))

    def _next_page(self) -> Operation:
        return self._name, "set.page", (_PAGE_MEMBERS, self._scan.cursor, _PAGE_BYTES)

    def check(self, query: Operation, read: Response[Any]) -> None:
        """Raise `UnreadableValue` if a finished query found an outdated value, or its own error."""
        if (result := read.result()) is None:
            return
        _, _, arguments = query
        if self._kind == "map":
            stored, compared = result[0], self._compared[arguments[0]]
            if not same(current := self._current(stored), stored):
                is_random = not same(current, self._current(stored))  # a `default_factory`
                if is_random or any(same(current, value) for value in compared):
                    raise self._refusal(stored)
            return
        scan, (members, cursor) = self._scan, result
        for stored in members:
            if not same(self._current(stored), stored):
                scan.shapes = set()
                raise self._refusal(stored)
        scan.cursor = cursor or (arguments[1] if members else 0)
        scan.pause = Deadline(_PAGE_INTERVAL_S if cursor else _INTERVAL_S)
        if cursor is None:
            scan.shapes = None
        elif (shapes := scan.shapes) is not None:
            shapes.update(map(_shape_of, members))

    def _current(self, stored: Any) -> Any:
        """Return how the value would be stored now, or itself if it equals no valid value."""
        try:
            return self._type.encode(self._type.decode(stored), "the value")
        except PaxosError:
            return stored

    def _refusal(self, stored: Any) -> UnreadableValue:
        text = _REFUSAL + _REWRITES[self._kind]
        of = self._type.name.replace("__main__.", "")
        return UnreadableValue(text.format(kind=self._kind, name=self._name, of=of), stored)

    def _recheck(self, query: Operation, read: Response[Any]) -> None:
        with suppress(PaxosError):  # a later call checks the same page
            self.check(query, read)

    def check_after(self, call: Response[Any], consistency: Consistency) -> Response[Any]:
        """Return a response like `call` that, if the result is False, also waits for `check`."""
        if not self._compared:
            return call
        relay, rounds = CheckedResponse(call), self.rounds()

        def proceed(check: Callable[[], object] = lambda: None) -> None:
            try:
                check()
            except Exception as error:  # noqa: BLE001 - the caller raises it
                return relay.finish(error)
            if call.error is not None or call.result() or not (queries := next(rounds, None)):
                return relay.finish(call.error)
            read = self._client.read_unthrottled(queries[0], consistency)
            return after(read, partial(proceed, partial(self.check, queries[0], read)), relay)

        after(call, proceed, relay)
        return relay
