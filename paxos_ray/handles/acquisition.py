"""Waiting until a replicated object grants a request, holding what it granted, and withdrawing
requests that are given up."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress
from types import TracebackType
from typing import Any, ClassVar, Generic, Literal, NamedTuple, TypeVar

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.response import Response
from paxos_ray.client.streams.event_buffer import Change
from paxos_ray.core.position import Position
from paxos_ray.handles.standard import Call, StandardObject
from paxos_ray.handles.waiting import (
    NotSent,
    Steps,
    answer_to,
    ask,
    has_time,
    next_change,
    send,
    wait,
    wait_async,
)
from paxos_ray.machines.errors import MachineError, NotHeld
from paxos_ray.machines.replica.registry import RETIRED
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names
from paxos_ray.retry import Backoff
from paxos_ray.wire.errors import (
    EventsGone,
    IslandError,
    NoQuorum,
    OutcomeUnknown,
    Overloaded,
    TimedOut,
)
from paxos_ray.wire.settings import SESSION_LEAST_MS

T = TypeVar("T")


class Verdict(NamedTuple):
    """The present state of a request; `told` is the value that came with the grant."""

    what: Literal["held", "waiting", "lost", "retired", "session ended"]
    told: Any = None


WAITING, LOST = Verdict("waiting"), Verdict("lost")
OBJECT_RETIRED, SESSION_ENDED = Verdict("retired"), Verdict("session ended")

running: set[Future[object]] = set()
"""One element for each withdrawal in progress. The event loop itself does not keep them alive."""

_UNANSWERED = "no answer in time; the request is being withdrawn"


class Granting(StandardObject):
    """Base class of handles whose objects grant requests in order."""

    __slots__ = ()

    state: Any
    """Whether a request was granted or waits."""
    cancel: Any
    """Cancels a request that waits."""


class Waiting(Generic[T]):
    """How requests of one kind are made, watched, cancelled and given back.

    `arguments` returns the arguments of the call `ask`. It is told whether the caller can wait: if
    not, an object that can refuse a request is asked to do so instead of giving it a place in line.
    `ask` returns whether the request was granted, its number (None if refused), and possibly more.
    `held` is the word for a grant in events, and in the results of `state` and `cancel`.
    """

    of_session: ClassVar[bool] = True
    """Whether a grant ends with the session that asked for it. If so, it is safe to ask again after
    the session has ended."""

    late = "not granted in time"
    """What has happened if the time was up."""

    def __init__(
        self,
        handle: Granting,
        ask: Call[Any, Any],
        arguments: Callable[[bool], tuple[Any, ...]],
        give_back: Call[Any, Any] | None,
        held: str = "granted",
    ) -> None:
        self.handle = handle
        self.ask, self.arguments, self.give_back = ask, arguments, give_back
        self.held = held

    @property
    def undo(self) -> Call[Any, Any] | None:
        """The call that gives back what was granted to a caller that had given up."""
        return self.give_back

    def choose_calls(self) -> Steps[tuple[Call[Any, Any], Call[Any, Any] | None]]:
        """The call that makes the request; and, if a grant after a wait must be confirmed, the call
        that does so and otherwise works as `cancel`."""
        yield from ()
        return self.ask, None

    def accept(self, answer: tuple[Any, ...], verdict: Verdict) -> Steps[Verdict | None]:
        """Check a grant before the caller gets it. None: it was unusable and has ended, so the
        request is made again."""
        yield from ()
        return verdict

    def value(self, answer: tuple[Any, ...], told: Any) -> T:
        """What the caller gets for the request that `ask` answered with `answer`. `told` is the
        value that came with the grant."""
        number: T = answer[1]
        return number

    def key(self, answer: tuple[Any, ...]) -> Any:
        """The key of the events about this request."""
        return answer[1]

    def look(self, answer: tuple[Any, ...]) -> Steps[Verdict]:
        """Ask for the present state of the request that `ask` answered with `answer`."""
        state, told = yield from ask(self.handle.state, answer[1])
        if state == self.held:
            return Verdict("held", told)
        return WAITING if state == "waiting" else LOST

    def read(self, answer: tuple[Any, ...], event: Any) -> Verdict:
        """The state of the request after an event with its key."""
        what, _, *told = event
        return Verdict("held", told[0] if told else None) if what == self.held else LOST


def obtain(line: Waiting[Any]) -> Steps[tuple[tuple[Any, ...], Any]]:
    """Make a request and wait until it is granted. Returns what `ask` answered, and the value that
    came with the grant.

    If the session ends during the wait, the request has lost its place in line and is made again.
    If the caller gives up for whatever reason, the request is withdrawn, in a background thread if
    that cannot be done at once.

    Raises `TimedOut`; `NotHeld` if the request was granted but lost before this process knew; and
    whatever `ask` raises.
    """
    asked: Response[Any] | None = None  # the call to withdraw if this fails
    tried = False
    try:
        while True:
            request, confirm = yield from line.choose_calls()
            asked = yield from send(request, *line.arguments((yield from has_time())))
            answer, verdict = yield from _outcome(line, asked, confirm)
            if verdict.what == "held":
                accepted = yield from line.accept(answer, verdict)
                if accepted is not None:
                    return answer, accepted.told
                asked = None
                continue
            asked = None
            if verdict is LOST:
                raise NotHeld(f"{line.handle!r}: request {answer[1]} is no longer held or in line")
            if verdict is OBJECT_RETIRED:
                raise NotHeld(f"{line.handle!r}: retired while request {answer[1]} was waiting")
            # A request that was never in line, as the session had ended before, is made once more.
            if verdict is WAITING or ((tried or answer) and not (yield from has_time())):
                raise TimedOut(f"{line.handle!r}: {line.late}; the request was withdrawn")
            tried = True
    except MachineError:  # refused or lost: there is nothing to withdraw
        raise
    except BaseException as error:
        if asked is not None:
            # The garbage collector may be here at any moment, and must not make a call.
            _withdraw(line, asked, at_once=not isinstance(error, GeneratorExit))
        raise


def acquire(line: Waiting[T]) -> Steps[T]:
    """Like `obtain`, but return only what the caller gets."""
    return line.value(*(yield from obtain(line)))


def until(
    handle: StandardObject, key: Any, attempt: Callable[[], Steps[T | None]], late: str
) -> Steps[T]:
    """Call `attempt` until it returns something other than None: again after each event with the
    key `key`, and when the object is retired. Raises `TimedOut` with the message `late`."""
    with _saying(handle, late):
        done = yield from attempt()
        if done is None:
            if not (yield from has_time()):
                raise TimedOut
            done = yield from _follow(handle, key, lambda _: attempt())
    return done


def _follow(
    handle: StandardObject, key: Any, look: Callable[[Change | None], Steps[T | None]]
) -> Steps[T]:
    """Call `look` until it returns something other than None: with each event that has the key
    `key`, or none. When a watch begins, it is called with None, as the watch misses what happened
    before. The watch begins no later than the last answer that this process has had."""
    while True:
        with closing(handle.watch(keys=(key, None), after=handle.client.seen)) as news:
            change: Change | None = None
            while (found := (yield from look(change))) is None:
                try:
                    change = yield from next_change(news)
                except EventsGone:
                    break
            else:
                return found


@contextmanager
def _saying(handle: StandardObject, late: str) -> Iterator[None]:
    """If the time is up, raise `TimedOut` with the handle and the message `late`."""
    try:
        yield
    except (NoQuorum, NotSent, OutcomeUnknown):
        raise  # their messages say more
    except TimedOut:
        raise TimedOut(f"{handle!r}: {late}") from None


def _outcome(
    line: Waiting[Any], asked: Response[Any], confirm: Call[Any, Any] | None
) -> Steps[tuple[tuple[Any, ...], Verdict]]:
    """What `ask` answered, and the final state of the request. That is `WAITING` if the time was
    up; the request has then been cancelled."""
    try:
        with _saying(line.handle, _UNANSWERED):
            answer = yield from answer_to(asked)
    except OutcomeUnknown:
        if not line.of_session:
            raise
        return (), SESSION_ENDED
    if answer[0]:
        return answer, Verdict("held", answer[2] if len(answer) > 2 else None)
    if answer[1] is None:
        return answer, WAITING
    session, began, verdict = _session_of(line.handle.client), time.monotonic(), WAITING
    if (yield from has_time()):
        try:
            verdict = yield from _wait(line, answer)
        except TimedOut as error:
            if isinstance(error, NoQuorum):
                raise
    is_sure = not line.of_session or time.monotonic() - began < SESSION_LEAST_MS / 1000
    if verdict is OBJECT_RETIRED or (verdict.what == "held" and is_sure and confirm is None):
        return answer, verdict
    # The session may have ended in the meantime, which a client only learns from its next write.
    # This `cancel` is such a write, and changes nothing if the grant still exists.
    left = yield from _leave(line, answer, confirm or line.handle.cancel, verdict)
    if left is WAITING and verdict is not WAITING:
        return answer, SESSION_ENDED
    if left is LOST and _session_of(line.handle.client) != session:
        return answer, SESSION_ENDED
    return answer, left


def _wait(line: Waiting[Any], answer: tuple[Any, ...]) -> Steps[Verdict]:
    """Wait until the request is granted or lost."""

    def look(change: Change | None) -> Steps[Verdict | None]:
        verdict = WAITING
        if change is None:
            verdict = yield from line.look(answer)
        elif change.key is not None:
            verdict = line.read(answer, change.event)
        elif change.event == RETIRED:
            verdict = OBJECT_RETIRED
        return None if verdict is WAITING else verdict

    return (yield from _follow(line.handle, line.key(answer), look))


def _leave(
    line: Waiting[Any], answer: tuple[Any, ...], cancel: Call[Any, Any], known: Verdict
) -> Steps[Verdict]:
    """Cancel the request, whose last known state is `known`. Returns `WAITING` if it was still
    waiting, otherwise its state before that."""
    try:
        said = yield from ask(cancel, answer[1])
    except (OutcomeUnknown, NotHeld):
        return SESSION_ENDED
    if said == "cancelled":
        return WAITING
    if said != line.held:
        return LOST
    return known if known.what == "held" else (yield from line.look(answer))


def _session_of(client: Client) -> Position | None:
    """The name of the client's session; None before it has one, and when it has ended."""
    session = client.session
    return None if session is None else session.name


def _withdraw(line: Waiting[Any], asked: Response[Any], at_once: bool) -> None:
    """In the background, cancel a request that nobody waits for any more, or give back what was
    granted. With `at_once`, the cancellation is sent before this returns, if possible: so it is
    applied before the caller's next call."""
    sent: Response[Any] | None = None
    if at_once and asked.done() and asked.error is None:
        granted, number, *_ = asked.result()
        if not granted and number is not None:
            with suppress(IslandError):  # otherwise it is sent later
                sent = line.handle.cancel.options(overload="raise").remote(number)

    async def leave() -> None:
        answer = await answer_of(asked)
        granted = answer[0]
        if not granted and answer[1] is not None:
            cancel = line.handle.cancel
            said = await (
                call_until_answered(cancel, answer[1]) if sent is None else answer_of(sent)
            )
            granted = said == line.held
        if granted and line.undo is not None:
            await call_until_answered(line.undo, answer[1])

    in_background(leave())


def in_background(work: Coroutine[Any, Any, object]) -> None:
    """Run `work`. Can be called from any thread, and by the garbage collector at any moment. Its
    errors are ignored: if the island or the session has ended, nothing is left to release."""
    withdrawal = asyncio.run_coroutine_threadsafe(work, shared_loop())
    running.add(withdrawal)
    withdrawal.add_done_callback(running.discard)


async def answer_of(response: Response[T]) -> T:
    """The result of the call. Keeps waiting while the island has no majority."""
    while True:
        try:
            return await response
        except NoQuorum:
            continue


async def call_until_answered(call: Call[Any, T], *arguments: Any) -> T:
    """Make a call and return its result. Keeps trying while the island cannot accept or answer
    it."""
    backoff = Backoff(first_s=0.02, max_s=0.5)
    while True:
        try:
            response = await call.submit(*arguments)
        except Overloaded:  # also raised for waiting calls while there is no majority
            await asyncio.sleep(backoff.next_s())
        else:
            return await answer_of(response)


class Holding(Generic[T]):
    """A context manager that holds something, for example `with lock.held() as token` or `async
    with`.

    It releases what it acquired at the end. If that was lost in the meantime, because the lease or
    session ended or it was revoked, it raises `NotHeld` there, unless the block raised an
    exception. Threads and tasks can share one; each releases what it acquired itself.
    """

    def __init__(
        self, line: Waiting[T], timeout_s: Duration | None, done: Call[Any, Any] | None = None
    ) -> None:
        self._line = line
        self._timeout_s = limit_of(timeout_s)
        self._done = done  # called instead of `give_back` if the block raised nothing
        self._held: dict[object, list[int]] = {}  # the numbers of the grants, by thread or task

    def __enter__(self) -> T:
        return self._hold(*wait(obtain(self._line), self._timeout_s))

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        wait(self._leave(error), None)

    async def __aenter__(self) -> T:
        return self._hold(*await wait_async(obtain(self._line), self._timeout_s))

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        await wait_async(self._leave(error), None)

    def is_over(self, number: int) -> bool:
        """Whether the block has given back this grant itself."""
        return False

    def ending(self, number: int, error: BaseException | None) -> tuple[Any, ...]:
        """The call that ends the grant, and its arguments. `error` is what the block has raised."""
        return self._done if self._done and error is None else self._line.give_back, number

    def _hold(self, answer: tuple[Any, ...], told: Any) -> T:
        self._held.setdefault(_caller(), []).append(answer[1])
        return self._line.value(answer, told)

    def _leave(self, error: BaseException | None) -> Steps[None]:
        """Release what was acquired last. `error` is what the block has raised."""
        caller = _caller()
        if caller not in self._held:  # another task may leave the block than entered it
            caller = next(reversed(self._held))
        number = self._held[caller].pop()
        if not self._held[caller]:
            del self._held[caller]
        # After an error, the block's own call may not have been sent. If it was, ours does nothing.
        is_over = self.is_over(number) and error is None
        call, *arguments = self.ending(number, error)
        if is_over:
            return
        try:
            try:
                response = yield from send(call, *arguments)
            except (asyncio.CancelledError, GeneratorExit, KeyboardInterrupt, Overloaded):
                in_background(call_until_answered(call, *arguments))  # it may not have been sent
                raise
            yield from answer_to(response)
        except (IslandError, MachineError) as wrong:
            if error is not None:
                return  # the block's own exception is raised instead
            # If the session has ended, the grant has too, so an unknown outcome does not matter.
            if isinstance(wrong, NotHeld) or (isinstance(wrong, OutcomeUnknown) and not self._done):
                raise NotHeld(
                    f"{self._line.handle!r}: {number} was lost before the end of the `with` block: "
                    f"its lease or session ended, or it was given back or revoked ({wrong})"
                ) from wrong
            raise


def _caller() -> object:
    """The current task, or else the current thread."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # no event loop runs in this thread
        task = None
    return task or threading.get_ident()


keep_names(__name__)
