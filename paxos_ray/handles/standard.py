"""The base class and method descriptors for standard object handles.

A handle class names its state machine and lists the machine's methods. The handle's methods take
their parameters, results and docstrings from the machine. Type checkers see the signatures, and
invalid arguments are rejected before anything is sent.
"""

import asyncio
import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from copy import copy
from dataclasses import replace
from functools import partial
from importlib import import_module
from itertools import chain
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    Concatenate,
    Self,
    overload,
)

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.outages import timed_out
from paxos_ray.client.response import Response
from paxos_ray.client.steps import waits_through_outage
from paxos_ray.client.streams.event_buffer import Change as Event  # `Change` is a released name
from paxos_ray.handles.identified import Identified
from paxos_ray.handles.methods import Method
from paxos_ray.handles.objects import check_name
from paxos_ray.handles.outdated_values import Comparison, check_comparable, is_comparison
from paxos_ray.handles.sending import Message
from paxos_ray.handles.typed import Convert, DecodedResponse, convert_values, has_values, is_value
from paxos_ray.handles.watch import Watchable
from paxos_ray.machines.classes.running_method import in_replicated_method, in_workflow
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.operations import Operation, qualified
from paxos_ray.machines.standard.base import Standard
from paxos_ray.machines.standard.method_spec import MethodSpec
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.machines.values.checks import Duration
from paxos_ray.machines.values.convert import is_about_model
from paxos_ray.released_names import serve_names
from paxos_ray.wire.errors import NoQuorum, PaxosError, TimedOut

if TYPE_CHECKING:
    from paxos_ray.handles.local_answer import LocalAnswer
    from paxos_ray.handles.value_type import ValueType

_CHECK_TIMEOUT_S = 60.0

_TIMEOUT_PARAMETER = inspect.Parameter(
    "timeout_s", inspect.Parameter.KEYWORD_ONLY, default=None, annotation="Duration | None"
)

type ReadPage[T] = Callable[[Any], tuple[list[T], Any]]
"""Takes a cursor (initially None) and returns the entries and the next cursor (finally None)."""


class StandardObject(Watchable, Identified):
    """Base class for standard object handles.

    An object is created by the first call that changes it. Until then, queries return the results
    for an unused object.

    Calling a method, as in `stock.put("rope", 3)`, waits up to `timeout_s` seconds for the result.
    To make a call without waiting, use `method.remote(…)`, or `await method.submit(…)` in a
    coroutine. Both return a response. Calls raise `WrongKind` if the name belongs to another kind
    of object.

    Locks and other resources that a process holds belong to its session, regardless of which handle
    acquired them, and are released when the session ends. You can pass a handle to tasks and
    actors, where it uses a separate session.
    """

    __slots__ = ("_client", "_object", "_value_type")

    machine: ClassVar[type[Standard]]
    """The class of the replicated state machine."""

    _events_with_values: ClassVar[Mapping[str, Any]] = {}
    """Annotations for events that contain values, keyed by their first element. See `typed`."""

    def __init__(self, client: Client, name: str, of: Any = None) -> None:
        self._client = client
        self._object = check_name(name)
        self._value_type: ValueType | None = None
        if of is not None:
            from paxos_ray.handles import value_type  # pydantic is slow to import

            unpickled = isinstance(of, value_type.ValueType)
            self._value_type = of if unpickled else value_type.ValueType(of)

    def _identifiers(self) -> tuple[object, ...]:
        return self._object, self._object  # stored digests include the name twice

    @property
    def name(self) -> str:
        """The name of the object."""
        return self._object

    @property
    def client(self) -> Client:
        """The client that sends the calls."""
        return self._client

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r} of island {self._client.island!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        of = () if self._value_type is None else (self._value_type,)
        return type(self), (self._client, self.name, *of)

    def _without_type(self) -> Self:
        """Return a handle to the same object that uses plain values."""
        return self if self._value_type is None else type(self)(self._client, self._object)

    def _decode(self, stored: Any) -> Any:
        """Decode a stored value for the caller. Raises `UnreadableValue`."""
        return stored if self._value_type is None else self._value_type.decode(stored)

    def _decode_change(self, change: Event) -> Event:
        if self._value_type is None or change.event[0] not in self._events_with_values:
            return change
        annotation = self._events_with_values[change.event[0]]
        return replace(change, event=convert_values(annotation, change.event, self._decode))


class MachineMethod[**P, R]:
    """A descriptor that exposes a state machine method on a handle as a `StandardCall`."""

    reads: ClassVar[bool]
    """Whether the method is a query."""

    def __init__(self, function: Callable[..., R]) -> None:
        self.name = function.__name__
        self.wire_name = self.name
        self.__doc__ = function.__doc__
        signature = signature_of(function)
        implicit = 1 if self.reads else 2  # callers pass neither `self` nor `context`
        parameters = list(signature.parameters.values())[implicit:]
        self.__signature__ = signature.replace(parameters=parameters)
        self.has_values = has_values(signature.return_annotation) or any(
            has_values(parameter.annotation) for parameter in parameters
        )
        """Whether a handle with `of` converts any of the method's arguments or its result."""
        self._spec: MethodSpec

    def __set_name__(self, owner: type[StandardObject], name: str) -> None:
        machine = owner.machine
        if not hasattr(self, "_attribute"):  # a user's subclass may give the method another name
            self._attribute = owner, name
        self._spec = (machine.queries if self.reads else machine.changes)[self.name]
        self.since = self._spec.since
        """The feature level that introduced the method."""
        self.wire_name = qualified(machine.kind, self.name)
        check_comparable(machine.kind, self._spec)

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr, self._attribute

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Become this release's method, given one that a release up to 0.18 pickled by value.

        Such a pickle has the checks of its arguments as bytecode, which a later Python cannot run.
        """
        wire_name = state["wire_name"]
        class_name = wire_name.partition(".")[0].title().replace("_", "")
        members = vars(getattr(import_module(__package__), class_name)).values()
        current = next(each for each in members if getattr(each, "wire_name", "") == wire_name)
        self.__class__ = type(current)
        vars(self).update(vars(current))

    @overload
    def __get__(self, handle: None, owner: type) -> Self: ...

    @overload
    def __get__(self, handle: StandardObject, owner: type) -> StandardCall[P, R]: ...

    def __get__(self, handle: StandardObject | None, owner: type) -> Self | StandardCall[P, R]:
        if handle is None:
            return self
        value_type = handle._value_type  # noqa: SLF001 - this is an attribute of the handle
        if value_type is None or not self.has_values:
            return StandardCall(handle.client, handle.name, self)
        return _TypedCall(handle.client, handle.name, self, value_type)

    def __repr__(self) -> str:
        return f"{self.wire_name}{self.__signature__}"

    def arguments(self, client: Client, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Validate and copy the arguments of a call from `client`. Raises `InvalidArguments`."""
        arguments, _ = self._spec.accept(self.in_order(args, kwargs))
        return arguments

    def encode(self, value_type: ValueType, args: tuple[Any, ...]) -> PlainCall:
        """Return the plain call that a handle with `of` makes. Raises `InvalidArguments`."""
        plain = list(args)
        parameters = list(self.__signature__.parameters.values())
        for index, parameter in enumerate(parameters[: len(args)]):
            name = (
                parameter.name if is_value(parameter.annotation) else f"one of the {parameter.name}"
            )
            encode = partial(value_type.encode, name=f"{self.name}: {name}")
            plain[index] = convert_values(parameter.annotation, args[index], encode)
        returns = self.__signature__.return_annotation
        return self, tuple(plain), partial(convert_values, returns, convert=value_type.decode)

    def in_order(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, ...]:
        """Convert all arguments to positional ones. Raises `InvalidArguments`."""
        if not kwargs:
            return args
        try:
            bound = self._spec.signature.bind(*args, **kwargs)
        except TypeError as error:
            hint = "; give it to `.result(…)` instead" if "timeout_s" in kwargs else ""
            raise InvalidArguments(f"{self.name}{self.__signature__}: {error}{hint}") from None
        last = list(self._spec.parameters).index(next(reversed(bound.arguments)))
        bound.apply_defaults()
        return bound.args[: last + 1]


PlainCall = tuple[MachineMethod[Any, Any], tuple[Any, ...], Convert]
"""A method, plain arguments for it, and the function that decodes its result."""


class ChangeMethod[**P, R](MachineMethod[P, R]):
    """A method that changes the object. It goes through the log and is applied exactly once."""

    reads = False

    def __init__[M](self, function: Callable[Concatenate[M, Context, P], R]) -> None:
        super().__init__(function)


class QueryMethod[**P, R](MachineMethod[P, R]):
    """A read-only method. It is linearizable unless `options(consistency=…)` relaxes that."""

    reads = True

    def __init__[M](self, function: Callable[Concatenate[M, P], R]) -> None:
        super().__init__(function)


class StandardCall[**P, R](Method[R]):
    """A method of a standard object.

    Calling it waits up to `timeout_s` seconds for the result, as in
    `stock.put("rope", 3, timeout_s=5)`. `remote(…)` returns a response instead.
    """

    __slots__ = ("_machine_method",)

    def __init__(self, client: Client, object: str, method: MachineMethod[P, R]) -> None:
        super().__init__(client, object, method.wire_name)
        self._machine_method = method

    def __repr__(self) -> str:
        return f"{self._machine_method!r} of {self._object!r}"

    def _load_verb(self, method: MachineMethod[P, R]) -> None:
        self._machine_method = method
        self._delay_ms = 0

    _verb = property(fset=_load_verb)  # the slot's name in pickles from 0.5

    @property
    def __signature__(self) -> inspect.Signature:
        signature = self._machine_method.__signature__
        return signature.replace(parameters=[*signature.parameters.values(), _TIMEOUT_PARAMETER])

    @property
    def _reads(self) -> bool:
        return self._machine_method.reads

    def remote(self, *args: P.args, **kwargs: P.kwargs) -> Response[R]:
        """Send the call with copies of its arguments and return a response.

        If the method raises an exception, the response re-raises it.

        Raises:
            InvalidArguments: The arguments are invalid. The call was not sent.
            Overloaded: Too many calls are pending. The call was not sent.
        """
        return self._remote(args, kwargs)

    async def submit(self, *args: P.args, **kwargs: P.kwargs) -> Response[R]:
        """Async version of `remote`: waits for capacity, then returns the response."""
        return await self._submit(args, kwargs)

    # Python's typing cannot combine `P` with a keyword-only parameter, hence the second overload.
    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R: ...
    @overload
    def __call__(self, *args: Any, timeout_s: Duration | None, **kwargs: Any) -> R: ...
    def __call__(self, *args: Any, **kwargs: Any) -> R:
        """Make the call and wait up to `timeout_s` seconds for its result."""
        return self._wait(args, kwargs, kwargs.pop("timeout_s", None))

    def _operation(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Operation, int]:
        method = self._machine_method
        try:
            arguments = method.arguments(self._client, args, kwargs)
        except InvalidArguments as error:
            if in_replicated_method():  # the client may have no link on some citizens
                raise
            references = self._client.link.references
            place = references.place(args, kwargs)
            if place is None and method.has_values and is_about_model(error):
                raise InvalidArguments(
                    f"{error}, or give the handle its type: "
                    f"island.{self._method.partition('.')[0]}({self._object!r}, of=…)"
                ) from None
            if place is None:
                raise
            raise InvalidArguments(
                f"{error}; {place} is an ObjectRef: {references.advice}"
            ) from None
        return (self._object, self._method, arguments), method.since


class _TypedCall[**P, R](StandardCall[P, R]):
    """A method of a handle with `of`, which encodes arguments and decodes results.

    The decoder depends on the arguments, so each call uses its own copy of this object.
    """

    __slots__ = ("_comparison", "_decode", "_value_type")

    _comparison: Comparison | None
    _decode: Convert

    def __init__(
        self, client: Client, object: str, method: MachineMethod[P, R], value_type: ValueType
    ) -> None:
        super().__init__(client, object, method)
        self._value_type = value_type

    def local_copy(self, /, *args: Any, **kwargs: Any) -> LocalAnswer[R]:
        """See `Method.local_copy`."""
        return StandardCall.local_copy(copy(self), *args, **kwargs)

    def _remote(self, *arguments: Any) -> Response[R]:
        return StandardCall._remote(copy(self), *arguments)  # noqa: SLF001 - base class method

    async def _submit(self, *arguments: Any) -> Response[R]:
        return await StandardCall._submit(copy(self), *arguments)  # noqa: SLF001

    def _wait(self, *arguments: Any) -> R:
        return StandardCall._wait(copy(self), *arguments)  # noqa: SLF001

    def _send_message(self, *arguments: Any) -> Response[Any]:
        return StandardCall._send_message(copy(self), *arguments)  # noqa: SLF001

    def _operation(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Operation, int]:
        args = self._machine_method.in_order(args, kwargs)
        method, plain, self._decode = self._machine_method.encode(self._value_type, args)
        call: StandardCall[..., Any] = StandardCall(self._client, self._object, method)
        operation, level = call._operation(plain, {})  # noqa: SLF001
        # Replayed code cannot read the island.
        compares = is_comparison(method.wire_name) and not (in_replicated_method() or in_workflow())
        self._comparison = (
            Comparison(self._client, operation, self._value_type) if compares else None
        )
        return operation, level

    def _send(self, operation: Operation, patience_s: float | None) -> Response[R]:
        if self._comparison is not None and not self._comparison.is_checked_after:
            self._check_before(patience_s)
        return self._decoded(super()._send(operation, patience_s))

    async def _send_async(self, operation: Operation) -> Response[R]:
        if (comparison := self._comparison) is not None and not comparison.is_checked_after:
            for query in chain.from_iterable(comparison.rounds()):
                read = await self._client.read_async(query, self.patience_s)
                with _awaiting_check(read):
                    await asyncio.wait_for(read, self.patience_s or None)
                comparison.check(query, read)
        return self._decoded(await super()._send_async(operation))

    def _message(self, operation: Operation, size: int) -> Message:
        self._check_before(self.patience_s)
        return super()._message(operation, size)

    def _post(self, operation: Operation, size: int) -> Response[Any]:
        self._check_before(self.patience_s)
        return super()._post(operation, size)

    def _check_before(self, patience_s: float | None) -> None:
        """Raise `UnreadableValue` if the call would compare with an outdated value."""
        if self._comparison is None:
            return
        if in_event_loop() and asyncio.get_running_loop() is shared_loop():
            return  # a response's callback would wait for its own thread
        limit_s = patience_s or (None if waits_through_outage() else _CHECK_TIMEOUT_S)
        for queries in self._comparison.rounds():
            reads = [self._client.read(query, patience_s) for query in queries]
            for query, read in zip(queries, reads, strict=True):
                with _awaiting_check(read):
                    read.result_within(limit_s)
                self._comparison.check(query, read)

    def _decoded(self, response: Response[Any]) -> Response[R]:
        if self._comparison is not None and self._comparison.is_checked_after:
            response = self._comparison.check_after(response, self.consistency)
        return DecodedResponse(response, self._decode)


@contextmanager
def _awaiting_check(read: Response[Any]) -> Iterator[None]:
    """Wrap a wait for a comparison's query. `Comparison.check` raises the query's own error."""
    try:
        yield
    except (PaxosError, TimeoutError) as error:
        if read.done():
            return
        kind = NoQuorum if isinstance(error, NoQuorum) else TimedOut
        raise timed_out("the stored values were not read; the call was not made", kind) from error


def scan_pages[T](read: ReadPage[T]) -> Iterator[T]:
    """Yield the entries of all pages, reading each page when the previous one is exhausted."""
    entries, cursor = read(None)
    yield from entries
    while cursor is not None:
        entries, cursor = read(cursor)
        yield from entries


serve_names(__name__)  # for methods that 0.3 to 0.5 pickled
