"""Locates the values in a method's arguments and results, for handles created with `of`.

The values are wherever the type variable `V` appears in the state machine's annotations. Type
checkers read the same annotations, so they agree with the conversion.
"""

from collections.abc import Callable, Sequence
from types import NoneType, UnionType
from typing import Any, TypeVar, Union, get_args, get_origin

from paxos_ray.client.response import Response
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import PaxosError, TimedOut

Convert = Callable[[Any], Any]


class UnreadableValue(PaxosError, ValueError):
    """A stored value is invalid for the handle's `of` type.

    The call itself succeeded. For example, `pop` has still removed the value. A set or map also
    raises this error instead of comparing with a value that another version of the type stored.
    That call has changed nothing.

    Attributes:
        stored (Any): The plain stored value.
    """

    def __init__(self, message: str, stored: Any = None) -> None:
        super().__init__(message)
        self.stored = stored


def is_value(annotation: Any) -> bool:
    """Return whether an annotation is `V`, the type parameter for a collection's values."""
    return isinstance(annotation, TypeVar) and annotation.__name__ == "V"


def has_values(annotation: Any) -> bool:
    """Return whether `V` occurs in an annotation."""
    return is_value(annotation) or any(map(has_values, get_args(annotation)))


def convert_values(annotation: Any, value: Any, convert: Convert) -> Any:
    """Apply `convert` to the parts of `value` that `annotation` declares as `V`.

    A part that does not have the declared shape is left for argument validation to reject.
    """
    if is_value(annotation):
        return convert(value)
    if not has_values(annotation) or not isinstance(value, list | tuple):
        return value
    origin, parts = get_origin(annotation), get_args(annotation)
    if origin in (Union, UnionType):
        (inner,) = (part for part in parts if part is not NoneType)
        return convert_values(inner, value, convert)
    if origin is tuple:
        return tuple(convert_values(*pair, convert) for pair in zip(parts, value, strict=True))
    assert origin in (list, Sequence), f"cannot find the values in {annotation}"
    return [convert_values(parts[0], part, convert) for part in value]


class DecodedResponse[T](Response[T]):
    """Wraps the response `plain` and lazily applies `decode` to its result."""

    __slots__ = ("_decode", "_plain")

    def __init__(self, plain: Response[Any], decode: Convert) -> None:
        super().__init__(plain.weight)
        self._plain, self._decode = plain, decode

    def done(self) -> bool:
        """See `Response.done`."""
        return self._plain.done()

    @property
    def is_refused(self) -> bool:
        """See `Response.is_refused`."""
        return self._plain.is_refused

    @property
    def error(self) -> Exception | None:
        """See `Response.error`."""
        if not self._done and self._plain.done() and self._plain.error is None:
            try:
                self.set_result(self._decode(self._plain.result()))
            except UnreadableValue as error:
                self.set_error(error)
        return self._error if self._done else self._plain.error

    @property
    def interruption(self) -> TimedOut | None:
        """See `Response.interruption`."""
        return self._plain.interruption

    def _outcome(self) -> T:
        self._plain._outcome()  # noqa: SLF001 - raises the call's error or the interruption
        if (error := self.error) is not None:
            raise error
        return super()._outcome()

    def _call_when_done(self, callback: Callable[[], object]) -> None:
        self._plain._call_when_done(callback)  # noqa: SLF001 - base class method

    def _forget(self, callback: Callable[[], object]) -> None:
        self._plain._forget(callback)  # noqa: SLF001 - base class method


class CheckedResponse(Response[Any]):
    """Passes on the outcome of `call` once `finish` is called."""

    __slots__ = ("_call",)

    def __init__(self, call: Response[Any]) -> None:
        super().__init__(call.weight)
        self._call = call

    def finish(self, error: Exception | None) -> None:
        """Complete with `error`, or else with the result of the finished call."""
        self.note_refusal(self._call.is_refused)
        if error is None:
            self.set_result(self._call.result())
        else:
            self.set_error(error)


def after(
    response: Response[Any], then: Callable[[], object], waiter: Response[Any] | None = None
) -> None:
    """Call `then` once when `response` is done, and pass its interruptions on to `waiter`."""
    once = iter([then])  # a callback may be called twice

    def wake() -> None:
        if response.done():
            next(once, lambda: None)()
            return
        response.when_done(wake)
        if waiter is not None and response.interruption is not None:
            waiter.interrupt(response.interruption)

    response.when_done(wake)


keep_names(__name__)
