"""The handle for replicated counters."""

from collections.abc import Callable
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.response import Response
from paxos_ray.client.steps import lenders
from paxos_ray.handles.identified import Identified
from paxos_ray.handles.methods import Method
from paxos_ray.machines.context import current_context
from paxos_ray.machines.level import FIRST
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.machines.values.checks import Duration, native, text
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import InvalidArgument


class CounterMethod[T](Method[T]):
    """A counter method. All its arguments are integers."""

    __slots__ = ()

    remote: Callable[..., Response[T]]

    def _send_message(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Response[Any]:
        try:
            bound = signature_of(self.remote).bind(*args, **kwargs)
        except TypeError as error:
            raise InvalidArgument(f"{self._method}: {error}") from None
        bound.apply_defaults()
        return super()._send_message(bound.args, {})

    def _operation(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Operation, int]:
        arguments = tuple([native(argument) for argument in args])
        for argument in arguments:
            if type(argument) is not int:  # `type` also rejects bool, a subclass of int
                expected = "an integer" if len(args) == 1 else "integers"
                raise InvalidArgument(f"{self._method} takes {expected}, not {argument!r}")
        return (self._object, self._method, arguments), FIRST


class Increment(CounterMethod[int]):
    """The `Counter.increment` method."""

    __slots__ = ()

    def remote(self, n: int = 1) -> Response[int]:
        """Add to the counter, exactly once.

        Args:
            n: The amount to add. Defaults to 1.

        Returns:
            The counter's new value, as the result of the call.

        Raises:
            InvalidArgument: `n` is not an integer.
            Overloaded: Too many calls are pending.
        """
        may_need_key = self._key or lenders or current_context.get()
        if type(n) is int and not (may_need_key or self._delay_ms):  # fast path
            return self._client.write((self._object, "increment", (n,)), self.patience_s)
        return self._remote((n,), {})

    async def submit(self, n: int = 1) -> Response[int]:
        """Async version of `remote`: waits for capacity, then returns the response."""
        return await self._submit((n,), {})

    def __call__(self, n: int = 1, *, timeout_s: Duration | None = None) -> int:
        """Add `n` and return the new value, waiting up to `timeout_s` seconds."""
        return self._wait((n,), {}, timeout_s)


class CompareAndSet(CounterMethod[bool]):
    """The `Counter.compare_and_set` method."""

    __slots__ = ()

    def remote(self, expected: int, new: int) -> Response[bool]:
        """Set the counter if it has the expected value.

        Args:
            expected: The value that the counter must have.
            new: The value to set.

        Returns:
            Whether the counter was set, as the result of the call.

        Raises:
            InvalidArgument: An argument is not an integer.
            Overloaded: Too many calls are pending.
        """
        return self._remote((expected, new), {})

    async def submit(self, expected: int, new: int) -> Response[bool]:
        """Async version of `remote`: waits for capacity, then returns the response."""
        return await self._submit((expected, new), {})

    def __call__(self, expected: int, new: int, *, timeout_s: Duration | None = None) -> bool:
        """Set the counter to `new` if it equals `expected` and return whether it did.

        Waits up to `timeout_s` seconds. See `remote`.
        """
        return self._wait((expected, new), {}, timeout_s)


class SetValue(CounterMethod[int]):
    """The `Counter.set` method."""

    __slots__ = ()

    def remote(self, new: int) -> Response[int]:
        """Set the counter unconditionally.

        Args:
            new: The value to set.

        Returns:
            The counter's previous value, as the result of the call.

        Raises:
            InvalidArgument: `new` is not an integer.
            Overloaded: Too many calls are pending.
        """
        return self._remote((new,), {})

    async def submit(self, new: int) -> Response[int]:
        """Async version of `remote`: waits for capacity, then returns the response."""
        return await self._submit((new,), {})

    def __call__(self, new: int, *, timeout_s: Duration | None = None) -> int:
        """Set the counter to `new` and return its previous value.

        Waits up to `timeout_s` seconds. See `remote`.
        """
        return self._wait((new,), {}, timeout_s)


class Value(CounterMethod[int]):
    """The `Counter.value` method."""

    __slots__ = ()

    def remote(self) -> Response[int]:
        """Read the counter's value, which is 0 until the first change.

        The read is linearizable unless you choose a weaker consistency with `options`.

        Raises:
            Overloaded: Too many calls are pending.
        """
        return self._send((self._object, self._method, ()), self.patience_s)

    async def submit(self) -> Response[int]:
        """Async version of `remote`: waits for capacity, then returns the response."""
        return await self._submit((), {})

    def __call__(self, *, timeout_s: Duration | None = None) -> int:
        """Return the counter's value, waiting up to `timeout_s` seconds."""
        return self._wait((), {}, timeout_s)

    @property
    def _reads(self) -> bool:
        return True

    # Until the first change, citizens report that the object does not exist.

    def _send(self, operation: Operation, patience_s: float | None) -> Response[int]:
        return super()._send(operation, patience_s).if_unknown(0)

    async def _send_async(self, operation: Operation) -> Response[int]:
        return (await super()._send_async(operation)).if_unknown(0)


class Counter(Identified):
    """A replicated integer that starts at 0.

    You can pass the handle to tasks and actors, where it uses a separate session.

    Example:
        ```python
        sold = island.counter("sold")
        sold.increment(2)
        print(sold.value())  # 2
        ```
    """

    __slots__ = ("_client", "compare_and_set", "increment", "name", "set", "value")

    _client: Client
    name: str
    increment: Increment
    compare_and_set: CompareAndSet
    set: SetValue
    value: Value

    def __init__(self, client: Client, name: str) -> None:
        name = text("a counter's name", name)
        methods = {
            "increment": Increment(client, name, "increment"),
            "compare_and_set": CompareAndSet(client, name, "compare_and_set"),
            "set": SetValue(client, name, "set"),
            "value": Value(client, name, "value"),
        }
        for attribute, value in {"_client": client, "name": name, **methods}.items():
            object.__setattr__(self, attribute, value)

    def __setattr__(self, name: str, value: object) -> None:
        raise AttributeError(f"a counter is set with counter.set({value!r}), not by its attributes")

    def __repr__(self) -> str:
        return f"Counter({self.name!r} of island {self._client.island!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return Counter, (self._client, self.name)

    def _identifiers(self) -> tuple[object, ...]:
        return (self.name,)


keep_names(__name__)
