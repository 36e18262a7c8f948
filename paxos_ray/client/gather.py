"""Waiting for several responses: `wait` is like `ray.wait`, and `gather` like `asyncio.gather`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Literal, TypeVar, overload

from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.program_end import end_daemon_thread
from paxos_ray.client.ready_response import Answer
from paxos_ray.client.response import Response
from paxos_ray.machines.values.checks import Duration, native
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import InvalidArgument, NoQuorum, TimedOut

T = TypeVar("T")


def wait(
    responses: Iterable[Response[T]], *, num_returns: int = 1, timeout_s: Duration | None = None
) -> tuple[list[Response[T]], list[Response[T]]]:
    """Wait until `num_returns` of the responses are done, at most `timeout_s` seconds. Returns two
    lists, each in the original order: responses that are done, at most `num_returns`, and all
    others. After a timeout, the first list is shorter.

    A response is done when it has a result or an error. Raises `InvalidArgument`; and `NoQuorum` if
    `num_returns` cannot be reached because an island has no majority. The calls then continue, and
    you can wait again.
    """
    limit_s = limit_of(timeout_s)
    items, enough = _enough_of(responses, num_returns)
    try:
        enough.result(limit_s)
    except TimedOut as timeout:
        if isinstance(timeout, NoQuorum):
            raise
    return _split(items, num_returns)


async def wait_async(
    responses: Iterable[Response[T]], *, num_returns: int = 1, timeout_s: Duration | None = None
) -> tuple[list[Response[T]], list[Response[T]]]:
    """Async version of `wait`."""
    limit_s = limit_of(timeout_s)
    items, enough = _enough_of(responses, num_returns)
    try:
        async with asyncio.timeout(limit_s):
            await enough
    except TimeoutError as timeout:
        if isinstance(timeout, NoQuorum):
            raise
    return _split(items, num_returns)


@overload
def gather(
    *responses: Response[T], return_exceptions: Literal[False] = False
) -> Response[list[T]]: ...
@overload
def gather(
    *responses: Response[T], return_exceptions: bool
) -> Response[list[T | BaseException]]: ...
def gather(*responses: Response[Any], return_exceptions: bool = False) -> Response[Any]:
    """Combine several responses into one, whose result is the list of their results, in the same
    order. Use `gather(…).result(timeout_s=…)` in a thread, and `await gather(…)` in a coroutine.

    The first error is raised as soon as it arrives; the other calls continue. With
    `return_exceptions`, errors are put in the list instead. Raises `InvalidArgument`.
    """
    if type(return_exceptions) is not bool:
        raise InvalidArgument(f"return_exceptions must be True or False, not {return_exceptions!r}")
    parts = _checked("gather(*responses)", responses)
    joint = _JointResponse(parts, return_exceptions)
    joint.explain_timeout = partial(_explain_first_pending, parts)
    return joint


def _explain_first_pending(parts: Sequence[Response[Any]], timeout_s: float) -> str:
    for part in parts:
        explain = part.explain_timeout
        if explain is not None and not part.done():
            return explain(timeout_s)
    return ""


class _JointResponse(Response[list[Any]]):
    """A response made of several others: done when all but `spare` of them are. Unless it
    `keeps_errors`, the first error makes it done as well.

    It only has callbacks with the others during a wait, so a wait that times out or is cancelled
    leaves nothing behind."""

    __slots__ = ("_counters", "_keeps_errors", "_parts", "spare")

    def __init__(
        self, parts: Sequence[Response[Any]], keeps_errors: bool = True, spare: int = 0
    ) -> None:
        super().__init__()
        self._parts = parts
        self._keeps_errors = keeps_errors
        self.spare = spare
        self._counters: dict[Callable[[], object], _PartCounter] = {}

    def settles(self, part: Response[Any]) -> bool:
        """Whether the response `part` alone makes this one done."""
        return not self._keeps_errors and part.error is not None

    def done(self) -> bool:
        """See `Response.done`."""
        missing = 0
        for part in self._parts:
            if not part.done():
                missing += 1
            elif self.settles(part):
                return True
        return missing <= self.spare

    @property
    def error(self) -> Exception | None:
        """See `Response.error`."""
        return next((part.error for part in self._parts if self.settles(part)), None)

    def _outcome(self) -> list[Any]:
        end_daemon_thread()
        if not self.done():
            raise next(part.interruption for part in self._parts if part.interruption is not None)
        error = self.error
        if error is not None:
            raise error
        return self._results()

    def _results(self) -> list[Any]:
        done = [part for part in self._parts if part.done()]
        return [part.result() if part.error is None else part.error for part in done]

    def _call_when_done(self, callback: Callable[[], object]) -> None:
        self._counters[callback] = counter = _PartCounter(self, callback, len(self._parts))
        for number, part in enumerate(self._parts):
            counter.listen(number, part)

    def _forget(self, callback: Callable[[], object]) -> None:
        counter = self._counters.pop(callback, None)
        if counter is not None:
            counter.end()


class _Enough(_JointResponse):
    """The joint response of `wait`. It leaves the errors of its parts unread, since a response may
    warn of an error that its caller has never seen."""

    __slots__ = ()

    def _results(self) -> list[Any]:
        return []


class _PartCounter:
    """Counts the responses as they arrive, in any thread. Calls `callback` when the joint response
    is done, or cannot be done for now. Takes constant time for each response."""

    def __init__(self, joint: _JointResponse, callback: Callable[[], object], parts: int) -> None:
        self._joint = joint
        self._callback = callback
        self._missing = dict.fromkeys(range(parts))
        self._stalled: dict[int, None] = {}  # those of the missing whose wait was interrupted
        self._unsubscribes: list[Callable[[], None]] = []
        self._ended = False

    def end(self) -> None:
        """Stop watching."""
        self._ended = True
        for unsubscribe in self._unsubscribes:
            unsubscribe()

    def listen(self, number: int, part: Response[Any]) -> None:
        """Watch the response with this number."""
        self._unsubscribes.append(part.when_done(partial(self._on_part, number, part)))
        if self._ended:  # by another thread, in the meantime: both write before they read
            self._unsubscribes[-1]()

    def _on_part(self, number: int, part: Response[Any]) -> None:
        if part.done():
            self._missing.pop(number, None)
            self._stalled.pop(number, None)
            if len(self._missing) <= self._joint.spare or self._joint.settles(part):
                self._callback()
            return
        self._stalled[number] = None
        if len(self._stalled) > self._joint.spare:
            self._callback()
        self.listen(number, part)  # an interrupted response has dropped its callbacks


def _enough_of(
    responses: Iterable[Response[Any]], num_returns: int
) -> tuple[list[Response[Any]], _JointResponse]:
    if isinstance(responses, Response) or not isinstance(responses, Iterable):
        raise InvalidArgument(f"wait takes a list of responses, not {responses!r}")
    items = list(responses)
    parts = _checked("wait(responses)", items)
    if len({id(item) for item in items}) < len(items):
        raise InvalidArgument("wait takes each response only once")
    num_returns = native(num_returns)
    if type(num_returns) is not int or not 1 <= num_returns <= max(1, len(items)):
        raise InvalidArgument(
            f"num_returns must be a whole number from 1 to the number of responses, {len(items)}, "
            f"not {num_returns!r}"
        )
    return items, _Enough(parts, spare=max(0, len(items) - num_returns))


def _checked(call: str, items: Sequence[Any]) -> list[Response[Any]]:
    """The responses. Answers of an object under test count as responses that are done."""
    return [item if isinstance(item, Response) else _as_response(call, item) for item in items]


def _as_response(call: str, answer: Any) -> Response[Any]:
    if not isinstance(answer, Answer):
        raise InvalidArgument(
            f"{call} takes responses, as returned by `remote` of a handle's method, not {answer!r}"
        )
    response: Response[Any] = Response()
    try:
        response.set_result(answer.result())
    except Exception as error:  # noqa: BLE001 - any error of the method
        response.set_error(error)
    return response


def _split(
    items: list[Response[Any]], number: int
) -> tuple[list[Response[Any]], list[Response[Any]]]:
    done = [item for item in items if item.done()][:number]
    chosen = set(done)
    return done, [item for item in items if item not in chosen]


keep_names(__name__)
