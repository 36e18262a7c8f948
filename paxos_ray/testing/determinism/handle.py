"""The object that a test uses instead of a deployed one."""

from collections.abc import Callable
from copy import copy
from functools import partial
from types import TracebackType
from typing import (
    Any,
    Concatenate,
    Literal,
    Self,
    TypedDict,
    Unpack,
    overload,
)

from paxos_ray.client.read_batches import Consistency
from paxos_ray.client.ready_response import Answer
from paxos_ray.core.errors import InvalidArgument
from paxos_ray.handles.idempotency import IdempotencyKey
from paxos_ray.handles.method_object import name_of
from paxos_ray.machines.classes.call_digest import signatures_of
from paxos_ray.machines.classes.decorators import (
    methods_of,
    options_of,
    parameters_of,
    unknown_method,
)
from paxos_ray.machines.classes.deployed_class import pack_arguments, pack_for_deployment
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.classes.upgrade import successor_of
from paxos_ray.machines.context import Event
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import REGISTRY, Operation
from paxos_ray.machines.values.checks import Duration, milliseconds
from paxos_ray.testing.determinism.pair import FOREVER_MS, CallDescription, Pair, PairSession
from paxos_ray.testing.determinism.replica_process import NAME


class _IgnoredOptions(TypedDict, total=False):
    """The options of a deployed object's method that have no effect on two copies."""

    overload: Literal["wait", "raise"] | None
    timeout_s: Duration | None
    consistency: Consistency | None
    delay_ms: Duration | None


class TwiceMethod:
    """A method of an object under test.

    Like a method on a deployed object's handle, it can be called directly, with `remote(…)` or with
    `await submit(…)`.
    """

    __slots__ = ("_cls", "_key", "_method", "_pair", "_session")

    def __init__(self, pair: Pair, session: PairSession, cls: type, method: str) -> None:
        self._pair = pair
        self._session = session
        self._cls = cls
        self._method = method
        self._key: IdempotencyKey | None = None

    def options(
        self,
        *,
        idempotency_key: str | None = None,
        idempotency_ttl_ms: Duration | None = None,
        **_: Unpack[_IgnoredOptions],
    ) -> Self:
        """Return this method with an idempotency key attached.

        Other options have no effect, because calls never wait here. Raises `InvalidArgument` if the
        key is invalid or the method is a query.
        """
        key = IdempotencyKey.checked(idempotency_key, idempotency_ttl_ms, self._key)
        if key is None:
            return self
        if methods_of(self._cls)[self._method]:
            raise InvalidArgument(f"idempotency_key is for changes: {self._method} is a query")
        changed = copy(self)
        changed._key = key  # noqa: SLF001 - same class
        return changed

    def remote(self, /, *args: Any, **kwargs: Any) -> Answer[Any]:
        """Call the method on both copies.

        Returns:
            An `Answer` that returns the method's result or raises its exception.

        Raises:
            InvalidArguments: A deployed object would reject the arguments.
            TooLarge: The arguments exceed the class's size limit.
            Diverged: The copies differ after this call or an earlier one.
            CopyLost: A copy's process exited or timed out.
        """
        name, limit = (
            f"{self._cls.__qualname__}.{self._method}",
            options_of(self._cls).argument_bytes,
        )
        payload = pack_arguments(name, args, kwargs, limit)
        call = CallDescription(self._method, args, kwargs)
        if methods_of(self._cls)[self._method]:
            reply = self._pair.read(self._method, payload, call)
        else:
            operation: Operation = (NAME, self._method, (payload,))
            if self._key is not None:
                parameters = signatures_of(self._cls)[self._method]
                operation = self._key.attach(operation, parameters, args, kwargs, LEVEL)
            reply = self._pair.write(self._session, operation, call)
        return Answer(partial(value_of, reply))

    async def submit(self, /, *args: Any, **kwargs: Any) -> Answer[Any]:
        """Async version of `remote`."""
        return self.remote(*args, **kwargs)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        """Call the method and return its result.

        `timeout_s` is passed to the method only if it has a parameter with that name.
        """
        timeout_s = None
        if "timeout_s" in kwargs and "timeout_s" not in parameters_of(self._cls)[self._method]:
            timeout_s = kwargs.pop("timeout_s")
        return self.remote(*args, **kwargs).result(timeout_s)


class Twice[T]:
    """An instance of `T` under test, running as two copies.

    The object's methods are available as attributes, as on a deployed object's handle. Use `call`
    for methods whose names clash with this class's. The copies stop when you call `close`, leave a
    `with` block, or drop the last reference to this object.
    """

    __slots__ = ("_cls", "_pair", "_session")

    def __init__(self, cls: type[T], pair: Pair, session: PairSession) -> None:
        self._cls = cls
        self._pair = pair
        self._session = session

    def __getattr__(self, name: str) -> TwiceMethod:
        if name.startswith("__"):
            raise AttributeError(name)
        return self._method(name)

    def __dir__(self) -> list[str]:
        return sorted({*super().__dir__(), *methods_of(self._cls)})

    def __repr__(self) -> str:
        return f"Twice({self._cls.__qualname__})"

    def __reduce__(self) -> Any:
        raise TypeError(
            f"{self!r} exists only in this process: it cannot be passed to tasks and actors"
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        try:
            self.close()
        except Exception:
            if error is None:  # otherwise the test fails with the first error
                raise

    @overload
    def call[**P, R](
        self, method: Callable[Concatenate[T, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> Answer[R]: ...
    @overload
    def call[R](self, /, *, method: Callable[..., R], **kwargs: Any) -> Answer[R]: ...
    def call(self, /, *args: Any, **kwargs: Any) -> Answer[Any]:
        """Call a method given as a function of the class, like `Handle.call`.

        Args:
            *args: The method, followed by its positional arguments.
            **kwargs: The method's keyword arguments.
        """
        method, *rest = args or (kwargs.pop("method"),)
        name = name_of(method, lambda: self._cls.__qualname__)
        return self._method(name).remote(*rest, **kwargs)

    def client(self, lifetime_ms: Duration = FOREVER_MS) -> Twice[T]:
        """Return a handle to this object for another client, with its own session.

        Args:
            lifetime_ms: How long the session can go unused before it expires, in milliseconds of
                log time. By default, it never expires.

        Raises:
            InvalidArgument: `lifetime_ms` is invalid.
        """
        lifetime_ms = milliseconds("lifetime_ms", lifetime_ms, least=1)
        return Twice(self._cls, self._pair, PairSession(lifetime_ms))

    def advance(self, ms: Duration) -> None:
        """Advance log time and run all ticks that become due.

        Args:
            ms: How far to advance, in milliseconds.

        Raises:
            InvalidArgument: `ms` is invalid.
            Diverged: The copies differ.
            CopyLost: A copy's process exited or timed out.
        """
        self._pair.advance(milliseconds("ms", ms))

    def renew(self) -> None:
        """Rebuild one copy from a snapshot of the other, as for a new replica.

        This also happens automatically every few calls.

        Raises:
            Diverged: The copies differ.
            CopyLost: A copy's process exited or timed out.
        """
        self._pair.renew()

    def events(self) -> list[Event]:
        """Return the events that the object published since the last `events` call."""
        events, self._pair.events = self._pair.events, []
        return events

    def close(self) -> None:
        """Stop both copies.

        Raises:
            Diverged: The copies diverged earlier. This fails the test even if the code under test
                caught the original error.
        """
        self._pair.close()

    def _upgraded(self, cls: type[Any], migrate: object) -> Twice[Any]:
        present, successor = pack_for_deployment(self._cls)[0], successor_of(cls, migrate)
        operation = (REGISTRY, "upgrade", (NAME, present, *successor))
        value_of(
            self._pair.write(
                self._session, operation, CallDescription("upgrade", (cls, migrate), {})
            )
        )
        return Twice(cls, self._pair, self._session)

    def _method(self, name: str) -> TwiceMethod:
        methods = methods_of(self._cls)
        if name not in methods:
            raise unknown_method(self._cls.__qualname__, methods, name)
        return TwiceMethod(self._pair, self._session, self._cls, name)


@overload
def twice[T](cls: type[T], /, *args: Any, **kwargs: Any) -> Twice[T]: ...
@overload
def twice[T](*, cls: type[T], **kwargs: Any) -> Twice[T]: ...
def twice(*args: Any, **kwargs: Any) -> Twice[Any]:
    """Deploy an object as two copies to test that its class is deterministic.

    The copies run in separate processes with different hash seeds, memory addresses, random numbers
    and clocks. Both apply the same log, so a correct class behaves identically in each. Every few
    calls, one copy is rebuilt from a snapshot of the other.

    Args:
        *args: The replicated class, `cls`, followed by positional arguments for its `__init__`.
        **kwargs: Keyword arguments for `__init__`.

    Returns:
        A handle that runs each call on both copies and compares them.

    Raises:
        InvalidClass: The class cannot be deployed.
        InvalidArguments: A deployed object would reject the arguments.
        TooLarge: The arguments exceed the class's size limit.
        Diverged: The copies differ after `__init__`.
        CopyLost: A copy's process exited or timed out.
        Exception: Any exception that `__init__` raises.

    Example:
        ```python
        from paxos_ray import testing

        @paxos_ray.replicated
        class Stock:
            def __init__(self, left):
                self.left = left

            def take(self, count):
                self.left -= count
                return self.left

        with testing.twice(Stock, 10) as stock:
            print(stock.take(3))  # 7
        ```
    """
    cls, *rest = args or (kwargs.pop("cls", None),)
    args = tuple(rest)
    fingerprint, packed = pack_for_deployment(cls)
    name = cls.__qualname__
    payload = pack_arguments(f"{name}.__init__", args, kwargs, options_of(cls).argument_bytes)
    pair, session = Pair(name), PairSession(FOREVER_MS)
    operation = (REGISTRY, "deploy", (NAME, fingerprint, packed, payload))
    value_of(pair.write(session, operation, CallDescription("__init__", args, kwargs)))
    return Twice(cls, pair, session)


def upgrade[T](
    object: Twice[Any], cls: type[T], migrate: Callable[[Any], T | None] | None = None
) -> Twice[T]:
    """Upgrade an object under test to another class, like `Island.upgrade`.

    Can raise the same errors as `Island.upgrade`, in addition to those below.

    Args:
        object: An object returned by `twice`.
        cls: The new class.
        migrate: An optional function that adapts the state, as in `Island.upgrade`.

    Returns:
        A handle to the upgraded object.

    Raises:
        InvalidArgument: `object` did not come from `twice`.
        Diverged: The copies differ.
        CopyLost: A copy's process exited or timed out.
    """
    if not isinstance(object, Twice):
        raise InvalidArgument(
            f"upgrade takes a result of `twice`, not {object!r}; for an object of an island, use "
            "island.upgrade"
        )
    return object._upgraded(cls, migrate)  # noqa: SLF001
