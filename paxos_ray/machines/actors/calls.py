"""Calls of the store of durable actors, as a type checker sees them.

A caller names an operation by its method, as in `query_of(group, Store.run, key, id, False)`. So
the arguments and the answer have the types of that method. The call itself is a plain `Operation`,
because the log takes only plain values. The keyword-only arguments of a change become its named
fields: see `method_spec`. Callers know only these present forms, whatever level their island has.
Their client translates them where that is needed: see `old_forms`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Concatenate, Final, Generic, ParamSpec, TypeAlias, TypeVar, cast

from paxos_ray.machines.actors.methods.old_forms import for_level
from paxos_ray.machines.actors.schema.answers import Summary
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.machines.operations import REGISTRY, Operation, qualified, split_fields, without_key
from paxos_ray.machines.standard.method_spec import MethodSpec
from paxos_ray.machines.values.paged_snapshot import Fields

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

Store: TypeAlias = ActorStore
QueryMethod: TypeAlias = Callable[Concatenate[Store, P], T]
ChangeMethod: TypeAlias = Callable[Concatenate[Store, Context, P], T]

_QUERIES: Final = {name: qualified(Store.kind, name) for name in Store.queries}
_CHANGES: Final = {name: qualified(Store.kind, name) for name in Store.changes}
_SPECS: Final = {_CHANGES[name]: spec for name, spec in Store.changes.items()}
_ENVELOPES: Final = frozenset(
    method
    for method, spec in _SPECS.items()
    if list(spec.parameters)[-2:] == ["method", "arguments"]
)


class StoreCall(tuple[str, str, Fields], Generic[T_co]):
    """An `Operation` with the type of its answer. Like its subclasses, it is only for annotations:
    the values are plain tuples."""

    __slots__ = ()


class Query(StoreCall[T_co]):
    """A call that only reads the store."""

    __slots__ = ()


class Change(StoreCall[T_co]):
    """A call of the store that goes through the log."""

    __slots__ = ()


ALL_SUMMARIES: Final = cast("Query[dict[str, Summary]]", (REGISTRY, "actors", ()))
"""Reads the summary of each store of an island, by the name of its group."""


def query_of(
    group: str, method: QueryMethod[P, T], /, *args: P.args, **kwargs: P.kwargs
) -> Query[T]:
    """The query that calls a method of the store of this group."""
    name = method.__name__
    arguments = _in_order(Store.queries[name], args, kwargs) if kwargs else args
    return group, _QUERIES[name], arguments  # type: ignore[return-value]


def change_of(
    group: str, method: ChangeMethod[P, T], /, *args: P.args, **kwargs: P.kwargs
) -> Change[T]:
    """The change that calls a method of the store of this group."""
    name = method.__name__
    if kwargs:
        spec = Store.changes[name]
        fields = {}
        for field_name, field in spec.fields.items():  # in this order, whatever the caller's is
            if (value := kwargs.pop(field_name, field.default)) != field.default:
                fields[field_name] = value
        arguments = _in_order(spec, args, kwargs) if kwargs else args
        return group, _CHANGES[name], (*arguments, fields) if fields else arguments  # type: ignore[return-value]
    return group, _CHANGES[name], args  # type: ignore[return-value]


def _in_order(spec: MethodSpec, args: Fields, kwargs: Mapping[str, object]) -> Fields:
    """Defaults after the last argument are not sent, since an earlier release may lack them."""
    bound = spec.signature.bind(*args, **kwargs)
    assert not bound.kwargs, f"a call of {spec.name} skips an argument"
    return bound.args


def wire_name(method: Callable[..., object]) -> str:
    """The name that a method of the store has in an `Operation`."""
    return qualified(Store.kind, method.__name__)


def is_change(call: StoreCall[object]) -> bool:
    """Whether a call without an idempotency key goes through the log."""
    _, method, _ = call
    return method in _SPECS


def enclosed_in(operation: Operation) -> Operation | None:
    """The change inside an envelope, such as `Store.keep_value`; None for other operations."""
    group, method, arguments = operation
    if method not in _ENVELOPES:
        return None
    *_, method, arguments = arguments
    return (group, method, arguments) if method else None


def level_of(change: Operation) -> int:
    """The lowest feature level at which an island takes a change of the store, in any of its forms.

    A query needs none. A citizen answers it if its own release has the method, and otherwise raises
    `UnknownMethod`."""
    _, method, arguments = change = without_key(for_level(change, OLDEST_SERVED))
    spec = _SPECS[method]
    levels = [spec.since]
    if spec.fields:
        _, fields = split_fields(arguments)
        levels += (spec.fields[name].since for name in fields)
    if (inner := enclosed_in(change)) is not None:
        levels.append(level_of(inner))
    return max(levels)


class StoreReader:
    """Reads the store of one group, as in `ask(Store.summary)`. `answer` answers each query."""

    __slots__ = ("_answer", "_group")

    def __init__(self, group: str, answer: Callable[[Query[Any]], Any]) -> None:
        self._group = group
        self._answer = answer

    def __call__(self, method: QueryMethod[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """The answer of this method of the store."""
        answer: T = self._answer(query_of(self._group, method, *args, **kwargs))
        return answer


class AsyncStoreReader:
    """Async version of `StoreReader`."""

    __slots__ = ("_answer", "_group")

    def __init__(self, group: str, answer: Callable[[Query[Any]], Awaitable[Any]]) -> None:
        self._group = group
        self._answer = answer

    async def __call__(self, method: QueryMethod[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """The answer of this method of the store."""
        answer: T = await self._answer(query_of(self._group, method, *args, **kwargs))
        return answer
