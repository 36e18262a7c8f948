"""Waiting for several responses: `wait` is like `ray.wait`, and `gather` like `asyncio.gather`."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Literal, overload

from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.program_end import end_daemon_thread
from paxos_ray.client.ready_response import Answer
from paxos_ray.client.response import Response
from paxos_ray.machines.values.checks import Duration, native
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import InvalidArgument, NoQuorum, TimedOut


def wait[T](
    responses: Iterable[Response[T]], *, num_returns: int = 1, timeout_s: Duration | None = None
) -> tuple[list[Response[T]], list[Response[T]]]:
    """Wait until a given number of responses are done.

    A response is done when it has a result or an error.

    Args:
        responses: The responses to wait for. Each may appear only once.
        num_returns: How many responses must be done, from 1 to the number of responses. Defaults to
            1.
        timeout_s: Maximum time to wait, in seconds. By default, waits forever.

    Returns:
        Two lists, each in the original order: up to `num_returns` responses that are done, and all
        the others. After a timeout, the first list has fewer than `num_returns` items.

    Raises:
        InvalidArgument: An argument is invalid.
        NoQuorum: `num_returns` cannot be reached because an island has no majority. The calls
            continue, and you can wait again.

    Example:
        ```python
        visits = island.counter("visits")
        responses = [visits.increment.remote() for _ in range(3)]
        done, rest = paxos_ray.wait(responses, num_returns=2)
        print(len(done), len(rest))  # 2 1
        ```
    """
    limit_s = limit_of(timeout_s)
    items, enough = _prepare_wait(responses, num_returns)
    try:
        enough.result(limit_s)
    except TimedOut as timeout:
        if isinstance(timeout, NoQuorum):
            raise
    return _split(items, num_returns)


async def wait_async[T](
    responses: Iterable[Response[T]], *, num_returns: int = 1, timeout_s: Duration | None = None
) -> tuple[list[Response[T]], list[Response[T]]]:
    """Wait until a given number of responses are done. Async version of `wait`.

    Args:
        responses: The responses to wait for. Each may appear only once.
        num_returns: How many responses must be done, from 1 to the number of responses. Defaults to
            1.
        timeout_s: Maximum time to wait, in seconds. By default, waits forever.

    Returns:
        Two lists, each in the original order: up to `num_returns` responses that are done, and all
        the others. After a timeout, the first list has fewer than `num_returns` items.

    Raises:
        InvalidArgument: An argument is invalid.
        NoQuorum: `num_returns` cannot be reached because an island has no majority. The calls
            continue, and you can wait again.
    """
    limit_s = limit_of(timeout_s)
    items, enough = _prepare_wait(responses, num_returns)
    try:
        async with asyncio.timeout(limit_s):
            await enough
    except TimeoutError as timeout:
        if isinstance(timeout, NoQuorum):
            raise
    return _split(items, num_returns)


@overload
def gather[T](
    *responses: Response[T], return_exceptions: Literal[False] = False
) -> Response[list[T]]: ...
@overload
def gather[T](
    *responses: Response[T], return_exceptions: bool
) -> Response[list[T | BaseException]]: ...
def gather(*responses: Response[Any], return_exceptions: bool = False) -> Response[Any]:
    """Combine several responses into one.

    Use `gather(…).result(timeout_s=…)` in a thread, or `await gather(…)` in a coroutine.

    Args:
        *responses: The responses to combine.
        return_exceptions: Whether to put errors in the list of results. By default, the first error
            is raised as soon as it arrives, and the other calls continue.

    Returns:
        A response whose result is the list of the individual results, in the same order.

    Raises:
        InvalidArgument: An argument is invalid.

    Example:
        ```python
        visits = island.counter("visits")
        responses = [visits.increment.remote() for _ in range(3)]
        print(paxos_ray.gather(*responses).result())  # [1, 2, 3]
        ```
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
    """A composite response that is done when at most `spare` of its parts are pending.

    If `keeps_errors` is false, the first error also completes it.

    It registers callbacks on its parts only during a wait, so a wait that times out or is cancelled
    leaves nothing behind.
    """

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
        """Return whether `part` alone completes this response."""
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

    def _leaves(self) -> Iterator[Response[Any]]:
        for part in self._parts:
            yield from part._leaves()  # noqa: SLF001 - the base class

    def _call_when_done(self, callback: Callable[[], object]) -> None:
        self._counters[callback] = counter = _PartCounter(self, callback, len(self._parts))
        for number, part in enumerate(self._parts):
            counter.listen(number, part)

    def _forget(self, callback: Callable[[], object]) -> None:
        counter = self._counters.pop(callback, None)
        if counter is not None:
            counter.end()


class _WaitResponse(_JointResponse):
    """The joint response that `wait` uses.

    It leaves its parts' errors unread, so that a response can still warn about an error that its
    caller never retrieved.
    """

    __slots__ = ()

    def _results(self) -> list[Any]:
        return []


class _PartCounter:
    """Counts responses as they arrive from any thread, in constant time per response.

    Calls `callback` when the joint response is done or currently cannot complete.
    """

    def __init__(self, joint: _JointResponse, callback: Callable[[], object], parts: int) -> None:
        self._joint = joint
        self._callback = callback
        self._missing = dict.fromkeys(range(parts))
        self._stalled: dict[int, None] = {}  # missing parts whose wait was interrupted
        self._unsubscribes: list[Callable[[], None]] = []
        self._ended = False

    def end(self) -> None:
        """Stop watching."""
        self._ended = True
        for unsubscribe in self._unsubscribes:
            unsubscribe()

    def listen(self, number: int, part: Response[Any]) -> None:
        """Watch the part at index `number`."""
        self._unsubscribes.append(part.when_done(partial(self._on_part, number, part)))
        if self._ended:  # another thread called `end` meanwhile; both sides write before they read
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


def _prepare_wait(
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
    return items, _WaitResponse(parts, spare=max(0, len(items) - num_returns))


def _checked(call: str, items: Sequence[Any]) -> list[Response[Any]]:
    """Validate the responses, converting test objects' results to completed responses."""
    return [item if isinstance(item, Response) else _as_response(call, item) for item in items]


def _as_response(call: str, answer: Any) -> Response[Any]:
    if not isinstance(answer, Answer):
        raise InvalidArgument(
            f"{call} takes responses, as returned by `handle.method.remote(…)`, not {answer!r}"
        )
    response: Response[Any] = Response()
    try:
        response.set_result(answer.result())
    except Exception as error:  # noqa: BLE001 - the method may raise anything
        response.set_error(error)
    return response


def _split(
    items: list[Response[Any]], number: int
) -> tuple[list[Response[Any]], list[Response[Any]]]:
    done = [item for item in items if item.done()][:number]
    chosen = set(done)
    return done, [item for item in items if item not in chosen]


keep_names(__name__)
