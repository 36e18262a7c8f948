"""Type-checked calls to the actor store.

A caller identifies an operation by its method, as in `query_of(group, Store.run, key, id, False)`,
so the arguments and the result have that method's types. The call itself is a plain `Operation`,
because the log accepts only plain values. A change's keyword-only arguments become its named fields
(see `method_spec`).

Recognizes starts and messages among the operations that methods send.

Such an operation may have an idempotency key. One that was waiting in an old state may also use an
old form, which wraps the start or message in envelopes (see `old_forms`).
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Concatenate, Final, Protocol, cast

from paxos_ray.machines.actors.methods.old_forms import STARTS
from paxos_ray.machines.actors.schema.answers import Summary
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.context import Context
from paxos_ray.machines.operations import (
    REGISTRY,
    Operation,
    qualified,
    split_fields,
    unqualified,
    without_key,
)
from paxos_ray.machines.standard.method_spec import MethodSpec
from paxos_ray.machines.values.paged_snapshot import Fields

Store = ActorStore
type QueryMethod[**P, T] = Callable[Concatenate[Store, P], T]
type ChangeMethod[**P, T] = Callable[Concatenate[Store, Context, P], T]

_QUERIES: Final = {name: qualified(Store.kind, name) for name in Store.queries}
_CHANGES: Final = {name: qualified(Store.kind, name) for name in Store.changes}
_SPECS: Final = {_CHANGES[name]: spec for name, spec in Store.changes.items()}
_ENVELOPES: Final = frozenset(
    method
    for method, spec in _SPECS.items()
    if list(spec.parameters)[-2:] == ["method", "arguments"]
)


class StoreCall[T](tuple[str, str, Fields]):
    """An `Operation` annotated with its result type.

    This class and its subclasses are only for type checking. The values are plain tuples.
    """

    __slots__ = ()


class Query[T](StoreCall[T]):
    """A call that only reads the store."""

    __slots__ = ()


class Change[T](StoreCall[T]):
    """A store call that goes through the log."""

    __slots__ = ()


ALL_SUMMARIES: Final = cast("Query[dict[str, Summary]]", (REGISTRY, "actors", ()))
"""A query for the summaries of all stores on an island, by group name."""


def query_of[**P, T](
    group: str, method: QueryMethod[P, T], /, *args: P.args, **kwargs: P.kwargs
) -> Query[T]:
    """Build a query that calls a method on a group's store."""
    name = method.__name__
    arguments = _as_positional(Store.queries[name], args, kwargs) if kwargs else args
    return group, _QUERIES[name], arguments  # type: ignore[return-value]


def change_of[**P, T](
    group: str, method: ChangeMethod[P, T], /, *args: P.args, **kwargs: P.kwargs
) -> Change[T]:
    """Build a change that calls a method on a group's store."""
    name = method.__name__
    if kwargs:
        spec = Store.changes[name]
        fields = {}
        for field_name, field in spec.fields.items():  # use declaration order, not the caller's
            if (value := kwargs.pop(field_name, field.default)) != field.default:
                fields[field_name] = value
        arguments = _as_positional(spec, args, kwargs) if kwargs else args
        return group, _CHANGES[name], (*arguments, fields) if fields else arguments  # type: ignore[return-value]
    return group, _CHANGES[name], args  # type: ignore[return-value]


def _as_positional(spec: MethodSpec, args: Fields, kwargs: Mapping[str, object]) -> Fields:
    """Convert keyword arguments to positional ones.

    Trailing defaults are omitted because an earlier release may not have those parameters.
    """
    bound = spec.signature.bind(*args, **kwargs)
    assert not bound.kwargs, f"a call of {spec.name} skips an argument"
    return bound.args


def wire_name(method: Callable[..., object]) -> str:
    """Return the name of a store method as it appears in an `Operation`."""
    return qualified(Store.kind, method.__name__)


def is_change(call: StoreCall[object]) -> bool:
    """Return whether a call without an idempotency key goes through the log."""
    _, method, _ = call
    return method in _SPECS


def enclosed_in(operation: Operation) -> Operation | None:
    """Return the change inside an envelope such as `Store.keep_value`, or None."""
    group, method, arguments = operation
    if method not in _ENVELOPES:
        return None
    *_, method, arguments = arguments
    return (group, method, arguments) if method else None


def level_of(change: Operation) -> int:
    """Return the lowest feature level that accepts a change.

    Queries require no level. A citizen serves a query if its own release has the method, and raises
    `UnknownMethod` otherwise.
    """
    _, method, arguments = change = without_key(change)
    spec = _SPECS[method]
    levels = [spec.since]
    if spec.fields:
        _, fields = split_fields(arguments)
        levels += (spec.fields[name].since for name in fields)
    if (inner := enclosed_in(change)) is not None:
        levels.append(level_of(inner))
    return max(levels)


class StoreReader:
    """Reads a group's store, as in `ask(Store.summary)`, via the `answer` callback."""

    __slots__ = ("_answer", "_group")

    def __init__(self, group: str, answer: Callable[[Query[Any]], Any]) -> None:
        self._group = group
        self._answer = answer

    def __call__[**P, T](
        self, method: QueryMethod[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call a query method on the store and return its result."""
        answer: T = self._answer(query_of(self._group, method, *args, **kwargs))
        return answer


class Ask(Protocol):
    """Sends a call that is safe to repeat to a store, from an event loop."""

    def __call__[T](self, call: StoreCall[T], /) -> Awaitable[T]:
        """Return the store's response."""


class AsyncStoreReader:
    """Async version of `StoreReader`."""

    __slots__ = ("_answer", "_group")

    def __init__(self, group: str, answer: Callable[[Query[Any]], Awaitable[Any]]) -> None:
        self._group = group
        self._answer = answer

    async def __call__[**P, T](
        self, method: QueryMethod[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call a query method on the store and return its result."""
        answer: T = await self._answer(query_of(self._group, method, *args, **kwargs))
        return answer


_NAMES_IN_JOURNALS: Final = {
    wire_name(Store.retry_run): "retry_if_failed",
    wire_name(Store.delete_run): "delete_if_ended",
}
"""The journal names of the changes that only failure handlers send as messages."""


def for_parent(parent: Parent | None, message: Change[int]) -> Change[int]:
    """Attach an optional parent to an actor message, for any run that it starts."""
    if parent is None:
        return message
    group, method, arguments = message
    return cast("Change[int]", (group, method, (*arguments, {"parent": tuple(parent)})))


def unwrapped(operation: Operation) -> Operation:
    """Strip the idempotency key and envelopes from any object's operation."""
    operation = without_key(operation)
    while (inner := enclosed_in(operation)) is not None:
        operation = inner
    return operation


def recipient_of(message: Operation) -> tuple[str, str]:
    """Return the target and method name that identify a message in a run's journal.

    The target is an object or group. Open runs have these names in their journals, so they must not
    depend on the operation's form.
    """
    target, method, arguments = unwrapped(message)
    if method == wire_name(Store.deliver):
        _, method, *_ = arguments
    elif method in STARTS:
        method = wire_name(Store.start_run)
    return target, _NAMES_IN_JOURNALS.get(method) or unqualified(method)


def is_start(operation: Operation) -> bool:
    """Return whether an operation starts a run."""
    _, method, _ = unwrapped(operation)
    return method in STARTS
