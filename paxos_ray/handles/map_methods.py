"""Map handle methods that need more than the state machine's annotations."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Concatenate, Self, overload

from paxos_ray.client.client import Client
from paxos_ray.client.response import Response
from paxos_ray.handles.standard import (
    ChangeMethod,
    MachineMethod,
    PlainCall,
    QueryMethod,
    StandardCall,
    StandardObject,
)
from paxos_ray.handles.typed import Convert
from paxos_ray.machines.classes.running_method import in_replicated_method
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidArguments, TooLarge
from paxos_ray.machines.standard.map import Map as Machine
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import serve_names
from paxos_ray.wire.settings import Limits

if TYPE_CHECKING:
    from paxos_ray.handles.value_type import ValueType

    class _NoType:
        """No map has values of this class, so `_GetCall[_NoType]` only matches `_GetCall[Any]`."""

    class _GetCall[V](StandardCall[..., Any]):
        """The signatures of `get` for type checkers. For a map without `of`, it returns `Any`."""

        @overload  # type: ignore[override]
        def __call__(
            self: _GetCall[_NoType],
            key: str,
            default: Any = None,
            *,
            timeout_s: Duration | None = None,
        ) -> Any: ...
        @overload
        def __call__(self, key: str, *, timeout_s: Duration | None = None) -> V | None: ...
        @overload
        def __call__[D](
            self, key: str, default: D, *, timeout_s: Duration | None = None
        ) -> V | D: ...
        def __call__(self, *args: Any, **kwargs: Any) -> Any: ...

        @overload
        def remote(self: _GetCall[_NoType], key: str, default: Any = None) -> Response[Any]: ...
        @overload
        def remote(self, key: str) -> Response[V | None]: ...
        @overload
        def remote[D](self, key: str, default: D) -> Response[V | D]: ...
        def remote(self, *args: Any, **kwargs: Any) -> Any: ...

        @overload
        async def submit(
            self: _GetCall[_NoType], key: str, default: Any = None
        ) -> Response[Any]: ...
        @overload
        async def submit(self, key: str) -> Response[V | None]: ...
        @overload
        async def submit[D](self, key: str, default: D) -> Response[V | D]: ...
        async def submit(self, *args: Any, **kwargs: Any) -> Any: ...


class Get[V = Any](QueryMethod[..., Any]):
    """`Map.get`. With `of`, the default stays in this process and is returned unchanged."""

    def __init__(self, function: Callable[..., Any]) -> None:
        super().__init__(function)
        self.has_values = True

    def __set_name__(self, owner: type[StandardObject], name: str) -> None:
        super().__set_name__(owner, name)
        self._entry: MachineMethod[Any, Any] = vars(owner)["entry"]

    if TYPE_CHECKING:

        @overload
        def __get__(self, handle: None, owner: type) -> Self: ...
        @overload
        def __get__(self, handle: StandardObject, owner: type) -> _GetCall[V]: ...
        def __get__(self, handle: StandardObject | None, owner: type) -> Any: ...

    def encode(self, value_type: ValueType, args: tuple[Any, ...]) -> PlainCall:
        """See `MachineMethod.encode`."""
        if len(args) not in (1, 2):
            return super().encode(value_type, args)  # the argument check will reject it
        default = args[1] if len(args) == 2 else None
        return (
            self._entry,
            args[:1],
            lambda row: default if row is None else value_type.decode(row[0]),
        )


class MapIncrement[**P, R](ChangeMethod[P, R]):
    """`Map.increment`. The island computes the new value, so the client cannot validate it."""

    def __init__[M](self, function: Callable[Concatenate[M, Context, P], R]) -> None:
        super().__init__(function)
        self.has_values = True

    def encode(self, value_type: ValueType, args: tuple[Any, ...]) -> PlainCall:
        """See `MachineMethod.encode`."""
        if value_type.of is not int:
            raise InvalidArguments(
                f"increment could store a value that is not a valid {value_type.name}: use a "
                "handle with of=int, or one without of="
            )
        return super().encode(value_type, args)


class Transaction[**P, R](ChangeMethod[P, R]):
    """`Map.transaction`. Its calls are converted as if they were made one by one."""

    def __set_name__(self, owner: type[StandardObject], name: str) -> None:
        super().__set_name__(owner, name)
        self.has_values = True
        self._methods = {
            method.name: method
            for method in vars(owner).copy().values()
            if isinstance(method, MachineMethod) and method is not self
        }

    def arguments(self, client: Client, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """See `MachineMethod.arguments`. Also raises `TooLarge`."""
        args = self.in_order(args, kwargs)
        # Check the length first: a long transaction would delay all other calls, and the other
        # checks are slow for it. Clients inside citizens may not all know the island's limits yet.
        limit = (Limits() if in_replicated_method() else client.limits).transaction_calls
        for part in args:
            if isinstance(part, list | tuple) and len(part) > limit:
                raise TooLarge(
                    f"a transaction has at most {limit:,} compares, and {limit:,} calls in each "
                    f"branch (Limits.transaction_calls), not {len(part):,}: split it into several"
                )
        branches = (_convert_parts(branch, self._with_whole_ms) for branch in args[1:])
        arguments = super().arguments(client, (*args[:1], *branches), {})
        Machine.plan(*arguments)
        return arguments

    def encode(self, value_type: ValueType, args: tuple[Any, ...]) -> PlainCall:
        """See `MachineMethod.encode`."""
        decoders: list[list[Convert]] = []  # the result decoders for each branch

        def encode_compare(compare: Any) -> Any:
            if len(compare) != 4 or compare[1] != "value":
                return compare
            return *compare[:3], value_type.encode(compare[3], "transaction: a compare's value")

        def encode_call(call: Any) -> Any:
            method = self._method_of(call)
            if method is None:
                return call
            method, plain, decode = method.encode(value_type, tuple(call[1:]))
            decoders[-1].append(decode)
            return method.name, *plain

        def decode_answers(result: tuple[bool, list[Any]]) -> tuple[bool, list[Any]]:
            succeeded, answers = result
            branch = decoders[0 if succeeded else 1] if answers else []
            results = [decode(answer) for decode, answer in zip(branch, answers, strict=True)]
            return succeeded, results

        parts = [_convert_parts(compares, encode_compare) for compares in args[:1]]
        for calls in args[1:]:
            decoders.append([])
            parts.append(_convert_parts(calls, encode_call))
        return self, tuple(parts), decode_answers

    def _method_of(self, call: Any) -> MachineMethod[Any, Any] | None:
        return self._methods.get(call[0]) if call and isinstance(call[0], str) else None

    def _with_whole_ms(self, call: Any) -> Any:
        """Return the call with its time to live converted to whole milliseconds."""
        method = Machine.changes.get(call[0]) if call and isinstance(call[0], str) else None
        if method is None or "ttl_ms" not in method.parameters:
            return call
        index = 1 + list(method.parameters).index("ttl_ms")
        if len(call) <= index or call[index] is None:
            return call
        return *call[:index], method.duration("ttl_ms", call[index]), *call[index + 1 :]


def _convert_parts(parts: Any, convert: Convert) -> Any:
    """Convert each comparison or call, leaving malformed ones for `Machine.plan` to reject."""
    if not isinstance(parts, list | tuple):
        return parts
    return [convert(part) if isinstance(part, list | tuple) else part for part in parts]


serve_names(__name__)  # for methods that 0.3 to 0.5 pickled
