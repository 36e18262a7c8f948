"""Refuses to compare values with those that another version of their type stored.

The island compares stored forms. Once a model has a new field with a default, an old value reads
as equal to a new one but is stored differently. The result of a comparison does not show that, so
the client reads the stored values: a set's members, page by page, or a map's compared keys.
"""

from contextlib import suppress
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final

from paxos_ray.client.client import Client
from paxos_ray.client.home import IslandId
from paxos_ray.client.reads.read_batches import Consistency
from paxos_ray.client.response import Response
from paxos_ray.handles.typed import CheckedResponse, UnreadableValue, after
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.standard.declarations import declaration_of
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
        "for key, value, version in typed.scan():\n"
        "    typed.put_if_version(key, version, value)  # also pass ttl_ms if the key expires"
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


class _Sample:
    """What this process knows about one set and value type."""

    pause: Deadline | None = None  # until the next check, or None unless the last one passed
    cursor = 0  # of the next page. It stays at the last page, which new members follow


@lru_cache(maxsize=4096)
def _sample_of(_island: IslandId, _name: str, _type: object) -> _Sample:
    return _Sample()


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
        self._compared: dict[Any, list[Any]] = {}
        for key, value in spec.compared_values(spec.named(arguments)):
            if isinstance(value, dict | list | tuple | set | frozenset):  # a scalar has no fields
                self._compared.setdefault(key, []).append(value)
        version = value_type.of if isinstance(value_type.of, type) else value_type.name
        self._sample = _sample_of(client.island_id, self._name, version)

    def queries(self) -> list[Operation]:
        """Return the queries for `check`. A set that has passed is rechecked in the background."""
        if self._kind == "map" or not self._compared:
            return [(self._name, "map.entry", (key,)) for key in self._compared]
        query = self._name, "set.page", (_PAGE_MEMBERS, self._sample.cursor, _PAGE_BYTES)
        if (pause := self._sample.pause) is None:
            return [query]
        if pause.expired:
            self._sample.pause = Deadline(_INTERVAL_S)
            read = self._client.read_unthrottled(query)
            after(read, partial(self._recheck, query, read))
        return []

    def check(self, query: Operation, read: Response[Any]) -> None:
        """Raise `UnreadableValue` if a finished query found an outdated value, or its own error."""
        if (result := read.result()) is None:
            return
        is_set = self._kind == "set"
        _, _, (key, *_) = query
        for stored in result[0] if is_set else result[:1]:
            try:
                current = self._type.encode(self._type.decode(stored), "the value")
            except PaxosError:  # it equals no valid value
                continue
            matters = is_set or any(same(current, value) for value in self._compared[key])
            if matters and not same(current, stored):
                self._sample.pause = None
                text = _REFUSAL + _REWRITES[self._kind]
                names = {"kind": self._kind, "name": self._name, "of": self._type.name}
                raise UnreadableValue(text.format(**names), stored)
        if is_set:
            members, cursor = result
            self._sample.cursor = cursor or (self._sample.cursor if members else 0)
            self._sample.pause = Deadline(_PAGE_INTERVAL_S if cursor else _INTERVAL_S)

    def _recheck(self, query: Operation, read: Response[Any]) -> None:
        with suppress(PaxosError):  # a later call checks the same page
            self.check(query, read)

    def check_after(self, call: Response[Any], consistency: Consistency) -> Response[Any]:
        """Return a response like `call` that, if the result is False, also waits for `check`."""

        def examine() -> None:
            if call.error is None and not call.result() and (queries := self.queries()):
                read = self._client.read_unthrottled(queries[0], consistency)
                check = partial(self.check, queries[0], read)
                return after(read, partial(relay.finish, check), relay)
            return relay.finish()

        if not self._compared:
            return call
        relay = CheckedResponse(call)
        after(call, examine, relay)
        return relay
