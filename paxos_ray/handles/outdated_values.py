"""Warns when a set or map compares values that an earlier version of their type stored.

The island compares stored forms. Once a model has a new field with a default, an old value reads
as equal to a new one but is stored differently. The result of a comparison does not show that, so
a process occasionally reads the stored values: a set's oldest members, or a map's compared keys.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.home import IslandId
from paxos_ray.client.response import Response
from paxos_ray.handles.typed import Convert
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.standard.declarations import declaration_of
from paxos_ray.machines.standard.method_spec import MethodSpec
from paxos_ray.machines.values.digest import same
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import PaxosError

if TYPE_CHECKING:
    from paxos_ray.handles.value_type import ValueType

log = logging.getLogger("paxos_ray")

_SAMPLE_VALUES: Final = 20
_SAMPLE_BYTES: Final = 64 << 10
_READ_TIMEOUT_S: Final = 0.5

_WARNING: Final = (
    "the {kind} {name!r} contains values stored by an earlier version of {of}, such as one with "
    "fewer fields. They do not compare equal to current values. Rewrite them once, while nothing "
    "else uses the {kind}:\n"
    "typed = island.{kind}({name!r}, of={of})\n"
)


class _Sampling(NamedTuple):
    """How to check the stored values of one kind of object.

    Attributes:
        queries: Takes the keys of the compared values, and returns the queries to make.
        values: Returns the stored values in such a query's result.
        rewrite: The code that the warning recommends.
    """

    interval_s: float
    queries: Callable[[Iterator[Any]], Iterator[tuple[str, tuple[Any, ...]]]]
    values: Callable[[Any], Sequence[Any]]
    rewrite: str


_SAMPLING: Final = {
    "set": _Sampling(
        60.0,
        lambda keys: (("set.page", (_SAMPLE_VALUES, 0, _SAMPLE_BYTES)) for _ in islice(keys, 1)),
        lambda page: page[0],
        # Add before removing, so that a crash loses nothing. A member that is already up to date
        # must not be removed, and the result of `add` cannot identify one: it is also False if the
        # set has both forms. A scratch set that contains only current forms can.
        "plain = island.set({name!r})\n"
        "scratch = plain.name + ' (rewriting)'  # any unused name\n"
        "for old, new in list(zip(plain.scan(), typed.scan())):  # safe to rerun\n"
        "    typed.add(new)  # an outdated member moves to the end\n"
        "    island.set(scratch, of={of}).add(new)\n"
        "    if not island.set(scratch).contains(old):\n"
        "        plain.remove(old)\n"
        "island.retire(scratch)",
    ),
    "map": _Sampling(
        1.0,  # a map's next comparison has another key
        lambda keys: (("map.entry", (key,)) for key in keys),
        lambda entry: entry[:1],
        "for key, value, _ in typed.scan():\n"
        "    typed.put(key, value)  # also pass ttl_ms if the key expires",
    ),
}


def is_comparison(method: str) -> bool:
    """Return whether a method compares an argument with stored values."""
    spec = declaration_of(method).spec
    return spec is not None and spec.compared_values is not None


def check_comparable(kind: str, spec: MethodSpec) -> None:
    """Raise `TypeError` if a method compares values that this module cannot read."""
    if spec.compared_values is not None and kind not in _SAMPLING:
        raise TypeError(f"{kind}.{spec.name} compares values, so add its kind to {__name__}")


@dataclass
class _Checks:
    """Tracks this process's checks for one object and value type."""

    pause: Deadline | None = None
    has_warned: bool = False


@lru_cache(maxsize=4096)
def _checks_of(_island: IslandId, _name: str, _type: object) -> _Checks:
    return _Checks()


class Comparison:
    """A call to a method for which `is_comparison` is true. `decode` converts its result."""

    def __init__(
        self, client: Client, operation: Operation, value_type: ValueType, decode: Convert
    ) -> None:
        self._client = client
        self._name, self._method, self._arguments = operation
        self._kind = self._method.partition(".")[0]
        self._sampling = _SAMPLING[self._kind]
        self._type = value_type
        self._decode = decode
        version = value_type.of if isinstance(value_type.of, type) else value_type.name
        self._checks = _checks_of(client.island_id, self._name, version)

    def decode(self, result: Any) -> Any:
        """Convert the call's result, and check the stored values if a check is due."""
        checks = self._checks
        if not checks.has_warned and (checks.pause is None or checks.pause.expired):
            deadline = Deadline(_READ_TIMEOUT_S)
            for query in islice(self._queries(result), _SAMPLE_VALUES):
                checks.pause = Deadline(self._sampling.interval_s)
                with suppress(PaxosError):  # the check is only advisory
                    self._read(query, deadline)
        return self._decode(result)

    def _queries(self, result: Any) -> Iterator[Operation]:
        spec = declaration_of(self._method).spec
        assert spec is not None and spec.compared_values is not None
        compared = spec.compared_values(spec.named(self._arguments), result)
        keys = (key for key, value in compared if _may_have_fields(value))
        return ((self._name, *query) for query in self._sampling.queries(keys))

    def _read(self, query: Operation, deadline: Deadline) -> None:
        response = self._client.read(query, patience_s=0)
        if not in_event_loop():  # a short script could exit before the response
            with suppress(PaxosError):
                response.result_within(deadline.left_s())
        if response.done():
            self._examine(response)
        else:
            response.when_done(partial(self._examine, response))

    def _examine(self, response: Response[Any]) -> None:
        if not response.done() or response.error is not None or response.result() is None:
            return
        values = self._sampling.values(response.result())
        if not self._checks.has_warned and any(map(self._is_outdated, values)):
            self._checks.has_warned = True
            text = _WARNING + self._sampling.rewrite
            log.warning("%s", text.format(kind=self._kind, name=self._name, of=self._type.name))

    def _is_outdated(self, stored: Any) -> bool:
        try:
            return not same(stored, self._type.encode(self._type.decode(stored), "the value"))
        except PaxosError:  # reading this value raises its own error
            return False


def _may_have_fields(stored: Any) -> bool:
    return isinstance(stored, dict | list | tuple | set | frozenset)
