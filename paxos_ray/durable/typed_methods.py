"""Static types for handle methods.

`typed_method` is a function because any new member on a handle would shadow a user method with the
same name, and `start` and `send` are common names.
"""

from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, Protocol, Self, Unpack, overload

from paxos_ray.client.response import Response
from paxos_ray.durable.calling.method_options import ActorOptions
from paxos_ray.durable.workflows.run import Run
from paxos_ray.handles.call_options import with_keywords
from paxos_ray.handles.objects import ClassHandle
from paxos_ray.wire.errors import InvalidArgument


class TypedSend[**P](Protocol):
    """A `Send` with the parameters `P`."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Send the message."""

    def remote(self, /, *args: P.args, **kwargs: P.kwargs) -> Response[None]:
        """Send the message without waiting."""


class TypedStart[**P, R](Protocol):
    """The `start` method of a workflow with parameters `P` and result type `R`."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> Run[R]:
        """Start a run and wait until it is in the log."""

    def remote(self, /, *args: P.args, **kwargs: P.kwargs) -> Response[Run[R]]:
        """Start a run without waiting."""

    async def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> Response[Run[R]]:
        """Async version of `remote`."""


class TypedMethod[**P, R](Protocol):
    """A handle method with parameters `P` and result type `R`."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Send the call and wait for its result."""

    def remote(self, /, *args: P.args, **kwargs: P.kwargs) -> Response[R]:
        """Send the call and return a response."""

    async def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> Response[R]:
        """Async version of `remote`."""

    @property
    def start(self) -> TypedStart[P, R]:
        """Starts a run of this workflow."""

    async def start_async(self, /, *args: P.args, **kwargs: P.kwargs) -> Run[R]:
        """Async version of `start`."""

    @property
    def send(self) -> TypedSend[P]:
        """Sends the call as a message."""

    @with_keywords(ActorOptions)
    def options(self, **options: Unpack[ActorOptions]) -> Self:
        """Return this method with additional options. See `ActorMethod.options`."""


@overload
def typed_method[T, **P, R](
    handle: ClassHandle[T], method: Callable[Concatenate[T, P], Coroutine[Any, Any, R]], /
) -> TypedMethod[P, R]: ...
@overload
def typed_method[T, **P, R](
    handle: ClassHandle[T], method: Callable[Concatenate[T, P], R], /
) -> TypedMethod[P, R]: ...
def typed_method(handle: object, method: object, /) -> Any:
    """Return a handle's method with static type information.

    `typed_method(order, Order.place)` is the same as `order.place`, but type checkers know the
    argument and result types of a direct call, `remote`, `submit`, `send` and `start`, even after
    `options`. They do not know that only workflows have `start`.

    Args:
        handle: The handle for a durable actor or a deployed object.
        method: A method of the handle's class, such as `Order.place`.

    Raises:
        InvalidArgument: The arguments are not a handle and a method of its class, as with `call`.
        UnknownMethod: The deployed class has no such public method.

    #### In replicated classes

    Inside a method of a replicated class, the lookup uses the function's `__name__`, as timers do.
    Write `order.place` there if `place` is an alias or its decorator does not use `wraps`.
    """
    name = getattr(method, "__name__", None)
    if not isinstance(handle, ClassHandle) or type(name) is not str:
        raise InvalidArgument(
            f"typed_method takes a handle and a method of its class, not {handle!r} and {method!r}"
        )
    return handle._method_for(method)  # noqa: SLF001 - same package
