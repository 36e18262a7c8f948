"""The response to a call, which holds the result or error once it arrives."""

import asyncio
import contextlib
from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import Any, Final, Self

from paxos_ray.client import blocking, program_waits
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.outages import timed_out
from paxos_ray.client.program_end import end_daemon_thread, suspend_daemon_task
from paxos_ray.client.steps import waits_through_outage
from paxos_ray.machines.errors import UnknownObject
from paxos_ray.machines.user_code.changed_classes import receiver
from paxos_ray.machines.values.checks import Duration
from paxos_ray.procession.wakeup import Wakeup
from paxos_ray.released_names import keep_names
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import TimedOut

ADVICE = "call its .result() or await it, and pass on the result"
"""Advice for a user who passes a response where Ray expects an ObjectRef or a picklable value."""

_MISSING: Final = object()


class _WithAdvice(type):
    """The metaclass of `Response`, which adds advice to the class's string form.

    When `ray.get` or `ray.wait` rejects an argument, the error shows the argument's type. For a
    response, that string says what to do instead.
    """

    def __str__(cls) -> str:
        return f"{cls!r} (not an ObjectRef: {ADVICE})"


class Response[T](metaclass=_WithAdvice):
    """The eventual result of a call.

    Wait for it with `result()` in a thread, or with `await` in a coroutine. To wait for several
    responses, use `paxos_ray.wait` or `paxos_ray.gather`.

    The call continues even if nothing waits for it. A response is not a `ray.ObjectRef` and cannot
    be pickled, so pass its result instead.

    Example:
        ```python
        response = island.counter("sold").increment.remote(2)
        print(response.result(timeout_s=60))  # 2
        ```

    #### Daemon threads at exit

    If a daemon thread is still waiting for a response, or in any other call or watch, when the
    program exits, the thread stops silently with `SystemExit`. After `Island.shutdown` or
    `ray.shutdown`, its call raises an error instead.
    """

    __slots__ = (
        "_callbacks",
        "_done",
        "_error",
        "_if_unknown",
        "_interruption",
        "_is_refused",
        "_value",
        "explain_timeout",
        "has_run",
        "intercept",
        "may_repeat",
        "receiver",
        "step",
        "weight",
    )

    def __init__(self, weight: int = 0) -> None:
        self.weight = weight  # the call's size in bytes; see `flow_control.weigh`
        # Called if the session ends before the result arrives. Returns whether to resend the call.
        self.may_repeat: Callable[[], bool] | None = None
        self.step: Any = None  # for an actor call made by a step, the step's context
        self.receiver = receiver.get()  # the result is unpickled in another thread
        # Called with the error, if any, before completion. If it returns True, the call is resent.
        self.intercept: Callable[[Exception | None], bool] | None = None
        # Takes the timeout of a wait that expired and returns a suffix for the error message.
        self.explain_timeout: Callable[[float], str] | None = None
        self.has_run = False  # whether the call has started a run, whose outcome it waits for
        self._is_refused = False
        self._done = False
        self._value: Any = None
        self._error: Exception | None = None
        self._callbacks: list[Callable[[], object]] = []  # mutated only through list methods
        self._interruption: TimedOut | None = None
        self._if_unknown: Any = _MISSING

    def __repr__(self) -> str:
        state = "pending" if not self.done() else "failed" if self.error else "done"
        return f"<paxos_ray.Response, {state}>"

    def __str__(self) -> str:  # shown by `ray.get` for a response in a list
        return f"{self!r} (not an ObjectRef: {ADVICE})"

    def done(self) -> bool:
        """Return whether a result or an error has arrived."""
        return self._done

    def result(self, timeout_s: Duration | None = None) -> T:
        """Wait for the call to finish and return its result.

        If the call failed, raises its error.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Returns:
            The call's result.

        Raises:
            TimedOut: The timeout expired. The call continues, and you can wait again.
            NoQuorum: Raised as soon as the island has no majority. The call continues, and you can
                wait again. In a workflow step, this method keeps waiting instead.
            InvalidArgument: `timeout_s` is invalid.
        """
        limit_s = limit_of(timeout_s)
        return self._outcome() if self._done else self.result_within(limit_s)

    def result_within(self, limit_s: float | None, spent_s: float = 0.0) -> T:
        """Wait like `result`, with `spent_s` of `limit_s` seconds already used.

        For handles only.
        """
        deadline = None if limit_s is None else Deadline(limit_s - spent_s)
        while not self.done():
            wakeup = Wakeup()
            wake = wakeup.set
            self._call_when_done(wake)
            try:
                if program_waits.is_recording:
                    program_waits.note_response(self, wake)
                left_s = None if deadline is None else deadline.timeout_s()
                woken = blocking.wait(wakeup.wait, left_s)
                if not woken and not self.done():
                    explain = self.explain_timeout
                    cause = explain(limit_s) if explain and limit_s else ""
                    message = f"no result within {limit_s:g} s; the call continues{cause}"
                    raise timed_out(message) from None
            finally:
                program_waits.responses.pop(wake, None)
                self._forget(wake)
            if self.done() or not waits_through_outage():
                break
        return self._outcome()

    def _outcome(self) -> T:
        end_daemon_thread()
        if not self._done:
            assert self._interruption is not None
            raise self._interruption.with_traceback(None)
        value: T = self._value
        if self._error is not None:
            if self.error is not None:
                # Each `raise` extends the traceback, and any number of calls may share one error.
                raise self.error.with_traceback(None)
            value = self._if_unknown
        return value

    def __reduce__(self) -> Any:
        raise TypeError(
            "a response cannot be pickled: pass its result, or the handle "
            "(.result() and await give the result)"
        )

    def __await__(self) -> Generator[Any, None, T]:
        while not self.done():
            future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            wake = partial(_wake, future)
            self._call_when_done(wake)
            try:
                if program_waits.is_recording:
                    program_waits.note_response(self, wake)
                yield from blocking.watched(future).__await__()
            finally:
                program_waits.responses.pop(wake, None)
                self._forget(wake)
            if self.done() or not waits_through_outage():
                break
        yield from suspend_daemon_task().__await__()
        return self._outcome()

    @classmethod
    def failed(cls, error: Exception) -> Self:
        """Return a response that raises `error`, for a call that was not sent. For handles only."""
        response = cls()
        response.set_error(error)
        return response

    def if_unknown(self, value: T) -> Self:
        """Use `value` as the result if the object does not exist yet. For handles only."""
        self._if_unknown = value
        return self

    @property
    def error(self) -> Exception | None:
        """The error that `result` raises, or None if the call succeeded or is still pending."""
        error = self._error
        if self._if_unknown is not _MISSING and isinstance(error, UnknownObject):
            return None
        return error

    @property
    def is_awaited(self) -> bool:
        """Whether a thread or coroutine is currently waiting for the result."""
        return not self._done and bool(self._callbacks)

    @property
    def interruption(self) -> TimedOut | None:
        """The last error passed to `interrupt`, if any."""
        return self._interruption

    @property
    def is_refused(self) -> bool:
        """Whether the island has responded that the call had no effect. For the client only."""
        return self._is_refused and self._error is not None and not self.has_run

    def note_refusal(self, is_refused: bool) -> None:
        """Record whether the reply about to be delivered is an error. For the client only."""
        self._is_refused = is_refused

    def when_done(self, callback: Callable[[], object]) -> Callable[[], None]:
        """Register a callback for when the result arrives or the wait is interrupted.

        Args:
            callback: A function without arguments. It may be called from any thread, and possibly
                twice. If the result is already available, it is called immediately.

        Returns:
            A function that removes the callback.
        """
        self._call_when_done(callback)
        return partial(self._forget, callback)

    def _call_when_done(self, callback: Callable[[], object]) -> None:
        """Register a callback.

        Both this method and `set_result` write before they read, so at least one of them always
        sees the other's write.
        """
        self._callbacks.append(callback)
        if self._done:
            callback()

    def _forget(self, callback: Callable[[], object]) -> None:
        """Remove a callback."""
        if self._callbacks:
            with contextlib.suppress(ValueError):  # the callback has already run
                self._callbacks.remove(callback)

    def _leaves(self) -> Iterator[Response[Any]]:
        """Yield the responses to single calls that make up this one."""
        yield self

    def _call_all(self) -> None:
        callbacks = self._callbacks
        for _ in range(len(callbacks)):  # callbacks added by a callback wait for the next pass
            try:
                callback = callbacks.pop(0)
            except IndexError:  # another thread has just removed one
                return
            callback()

    def interrupt(self, why: TimedOut) -> None:
        """Raise `why` in current callers of `result`. The call continues. For the client only."""
        self._interruption = why
        self._call_all()

    def set_result(self, value: T) -> None:
        """Mark the call as successful. For the client only."""
        if self.intercept is not None and self.intercept(None):
            return
        self.explain_timeout = None  # it would keep the client alive
        self._value = value
        self._done = True
        if self._callbacks:
            self._call_all()

    def set_error(self, error: Exception) -> None:
        """Mark the call as failed. For the client only."""
        if self.intercept is not None and self.intercept(error):
            return
        self.explain_timeout = None
        self._error = error
        self._done = True
        self._call_all()


def _wake(future: asyncio.Future[None]) -> None:
    def finish() -> None:
        if not future.done():
            future.set_result(None)

    with contextlib.suppress(RuntimeError):  # the loop may already be closed
        future.get_loop().call_soon_threadsafe(finish)


keep_names(__name__)
