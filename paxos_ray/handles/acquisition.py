"""Waits until a replicated object grants a request, and withdraws requests that are given up."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any, ClassVar, Generic, Literal, NamedTuple, TypeVar

from paxos_ray import real_time
from paxos_ray.client.client import Client
from paxos_ray.client.outages import timed_out
from paxos_ray.client.response import Response
from paxos_ray.client.streams.event_buffer import Change
from paxos_ray.core.position import Position
from paxos_ray.core.retirement import EPOCH
from paxos_ray.handles.background import await_answer, call_until_answered, in_background
from paxos_ray.handles.standard import StandardCall, StandardObject
from paxos_ray.handles.step_grants import note_grant, note_wait
from paxos_ray.handles.steps import (
    NotSent,
    Steps,
    answer_to,
    ask,
    has_time,
    next_change,
    send,
)
from paxos_ray.machines.errors import MachineError, NotHeld
from paxos_ray.machines.replica.registry import RETIRED
from paxos_ray.wire.errors import (
    EventsGone,
    IslandError,
    NoQuorum,
    OutcomeUnknown,
    TimedOut,
)
from paxos_ray.wire.settings import SESSION_LEAST_MS

T = TypeVar("T")


class RequestStatus(NamedTuple):
    """The current state of a request; `payload` is the value that came with the grant."""

    state: Literal["held", "waiting", "lost", "retired", "session ended"]
    payload: Any = None


WAITING, LOST = RequestStatus("waiting"), RequestStatus("lost")
OBJECT_RETIRED, SESSION_ENDED = RequestStatus("retired"), RequestStatus("session ended")

_UNANSWERED_MESSAGE = "no answer in time; the request is being withdrawn"


class GrantingHandle(StandardObject):
    """Base class of handles whose objects grant requests in order."""

    __slots__ = ()

    state: Any
    """Whether a request was granted or waits."""
    cancel: Any
    """Cancels a request that waits."""


class RequestSpec(Generic[T]):
    """How requests of one kind are made, watched, cancelled and given back.

    `arguments` returns the arguments of the call `ask`. Its parameter says whether the caller can
    wait: if not, an object that can refuse a request is asked to do so instead of adding it to the
    wait queue. `ask` returns whether the request was granted, its number (None if refused), and
    possibly more. `granted_word` is the word for a grant in events, and in the results of `state`
    and `cancel`.
    """

    ends_with_session: ClassVar[bool] = True
    """Whether a grant ends with the session that asked for it. If so, it is safe to ask again after
    the session has ended."""

    timeout_message = "not granted in time"
    """The message of `TimedOut`."""

    def __init__(
        self,
        handle: GrantingHandle,
        ask: StandardCall[Any, Any],
        arguments: Callable[[bool], tuple[Any, ...]],
        give_back: StandardCall[Any, Any] | None,
        granted_word: str = "granted",
    ) -> None:
        self.handle = handle
        self.ask, self.arguments, self.give_back = ask, arguments, give_back
        self.granted_word = granted_word

    @property
    def undo(self) -> StandardCall[Any, Any] | None:
        """The call that releases a grant whose caller had given up."""
        return self.give_back

    def calls(self) -> tuple[StandardCall[Any, Any], StandardCall[Any, Any] | None]:
        """The call that makes the request; and, if a grant after a wait must be confirmed, the call
        that does so and otherwise works as `cancel`."""
        return self.ask, None

    def accept(self, answer: tuple[Any, ...], status: RequestStatus) -> Steps[RequestStatus | None]:
        """Check a grant before the caller gets it. None: it was unusable and has ended, so the
        request is made again."""
        yield from ()
        return status

    def value(self, answer: tuple[Any, ...], payload: Any) -> T:
        """The caller's result for the request that `ask` answered with `answer`. `payload` is the
        value that came with the grant."""
        number: T = answer[1]
        return number

    def key(self, answer: tuple[Any, ...]) -> Any:
        """The key of the events about this request."""
        return answer[1]

    def query_status(self, answer: tuple[Any, ...]) -> Steps[RequestStatus]:
        """Ask for the current state of the request that `ask` answered with `answer`."""
        state, payload = yield from ask(self.handle.state, answer[1])
        if state == self.granted_word:
            return RequestStatus("held", payload)
        return WAITING if state == "waiting" else LOST

    def status_after(self, answer: tuple[Any, ...], event: Any) -> RequestStatus:
        """The state of the request after an event with its key."""
        event_name, _, *payload = event
        if event_name != self.granted_word:
            return LOST
        return RequestStatus("held", payload[0] if payload else None)


def obtain(spec: RequestSpec[Any]) -> Steps[tuple[tuple[Any, ...], Any]]:
    """Make a request and wait until it is granted. Returns the answer of `ask`, and the value that
    came with the grant.

    If the session ends during the wait, the request has lost its place in the wait queue and is
    made again. If the caller gives up for whatever reason, the request is withdrawn, in a
    background thread if that cannot be done at once.

    Raises `TimedOut`; `NotHeld` if the request was granted but lost before this process knew; and
    whatever `ask` raises.
    """
    response: Response[Any] | None = None  # the call to withdraw if this fails
    tried = False
    try:
        while True:
            request, confirm = spec.calls()
            response = yield from send(request, *spec.arguments((yield from has_time())))
            note_wait(response)
            answer, status = yield from _final_status(spec, response, confirm)
            if status.state == "held":
                accepted = yield from spec.accept(answer, status)
                if accepted is not None:
                    if spec.give_back is not None:
                        handle = spec.handle
                        kind = handle.machine.kind
                        note_grant(handle.client.island, handle.name, kind, answer[1])
                    return answer, accepted.payload
                response = None
                continue
            response = None
            if status is LOST:
                raise NotHeld(f"{spec.handle!r}: request {answer[1]} is no longer held or waiting")
            if status is OBJECT_RETIRED:
                raise NotHeld(f"{spec.handle!r}: retired while request {answer[1]} was waiting")
            # A request that was never queued, as the session had ended before, is made once more.
            if status is WAITING or ((tried or answer) and not (yield from has_time())):
                raise timed_out(
                    f"{spec.handle!r}: {spec.timeout_message}; the request was withdrawn"
                )
            tried = True
    except MachineError:  # refused or lost: there is nothing to withdraw
        raise
    except BaseException as error:
        if response is not None:
            # The garbage collector may be here at any moment, and must not make a call.
            _withdraw(spec, response, at_once=not isinstance(error, GeneratorExit))
        raise


def acquire(spec: RequestSpec[T]) -> Steps[T]:
    """Make a request, wait until it is granted, and return the caller's result: see `obtain`."""
    return spec.value(*(yield from obtain(spec)))


def retry_on_event(
    handle: StandardObject, key: Any, attempt: Callable[[], Steps[T | None]], message: str
) -> Steps[T]:
    """Call `attempt` until it returns something other than None: again after each event with the
    key `key`, and when the object is retired. Raises `TimedOut` with `message`."""
    with _naming_timeouts(handle, message):
        result = yield from attempt()
        if result is None:
            if not (yield from has_time()):
                raise TimedOut
            result = yield from _watch_until(handle, key, lambda _: attempt())
    return result


def _watch_until(
    handle: StandardObject, key: Any, check: Callable[[Change | None], Steps[T | None]]
) -> Steps[T]:
    """Call `check` until it returns something other than None: with each event that has the
    key `key`, or none. When a watch begins, it is called with None, as the watch misses earlier
    events. The watch begins no later than the last answer that this process has had."""
    while True:
        with closing(handle.watch(keys=(key, None), after=handle.client.seen)) as watch:
            change: Change | None = None
            while (result := (yield from check(change))) is None:
                try:
                    change = yield from next_change(watch)
                except EventsGone:
                    break
            else:
                return result


@contextmanager
def _naming_timeouts(handle: StandardObject, message: str) -> Iterator[None]:
    """If the time is up, raise `TimedOut` with the handle and `message`."""
    try:
        yield
    except (NoQuorum, NotSent, OutcomeUnknown):
        raise  # their messages say more
    except TimedOut:
        raise timed_out(f"{handle!r}: {message}") from None


def _final_status(
    spec: RequestSpec[Any], response: Response[Any], confirm: StandardCall[Any, Any] | None
) -> Steps[tuple[tuple[Any, ...], RequestStatus]]:
    """The answer of `ask`, and the final state of the request. That is `WAITING` if the time was
    up; the request has then been cancelled."""
    try:
        with _naming_timeouts(spec.handle, _UNANSWERED_MESSAGE):
            answer = yield from answer_to(response)
    except OutcomeUnknown:
        if not spec.ends_with_session:
            raise
        return (), SESSION_ENDED
    if answer[0]:
        return answer, RequestStatus("held", answer[2] if len(answer) > 2 else None)
    if answer[1] is None:
        return answer, WAITING
    session, began, status = _session_of(spec.handle.client), real_time.monotonic(), WAITING
    epoch = _epoch_of(spec.handle.client)
    if (yield from has_time()):
        try:
            status = yield from _wait_for_grant(spec, answer)
        except TimedOut as error:
            if isinstance(error, NoQuorum):
                raise
    is_certain = (
        not spec.ends_with_session or real_time.monotonic() - began < SESSION_LEAST_MS / 1000
    )
    # A recovery may have lost the request, and given its number to another one.
    is_certain = is_certain and _epoch_of(spec.handle.client) == epoch
    if status is OBJECT_RETIRED or (status.state == "held" and is_certain and confirm is None):
        return answer, status
    # The session may have ended in the meantime, which a client only learns from its next write.
    # This `cancel` is such a write, and changes nothing if the grant still exists.
    confirmed = yield from _cancel(spec, answer, confirm or spec.handle.cancel, status)
    if confirmed is WAITING and status is not WAITING:
        return answer, SESSION_ENDED
    if confirmed is LOST and _session_of(spec.handle.client) != session:
        return answer, SESSION_ENDED
    return answer, confirmed


def _wait_for_grant(spec: RequestSpec[Any], answer: tuple[Any, ...]) -> Steps[RequestStatus]:
    """Wait until the request is granted or lost."""

    def check(change: Change | None) -> Steps[RequestStatus | None]:
        status = WAITING
        if change is None:
            status = yield from spec.query_status(answer)
        elif change.key is not None:
            status = spec.status_after(answer, change.event)
        elif change.event == RETIRED:
            status = OBJECT_RETIRED
        return None if status is WAITING else status

    return (yield from _watch_until(spec.handle, spec.key(answer), check))


def _cancel(
    spec: RequestSpec[Any],
    answer: tuple[Any, ...],
    cancel: StandardCall[Any, Any],
    known: RequestStatus,
) -> Steps[RequestStatus]:
    """Cancel the request, whose last known state is `known`. Returns `WAITING` if it was still
    waiting, otherwise its state before that."""
    try:
        cancel_result = yield from ask(cancel, answer[1])
    except (OutcomeUnknown, NotHeld):
        return SESSION_ENDED
    if cancel_result == "cancelled":
        return WAITING
    if cancel_result != spec.granted_word:
        return LOST
    return known if known.state == "held" else (yield from spec.query_status(answer))


def _session_of(client: Client) -> Position | None:
    """The name of the client's session; None before it has one, and when it has ended."""
    session = client.session
    return None if session is None else session.name


def _epoch_of(client: Client) -> int:
    """A number that rises with the client's first answer after a recovery."""
    return 0 if client.seen is None else client.seen.government // EPOCH


def _withdraw(spec: RequestSpec[Any], response: Response[Any], at_once: bool) -> None:
    """In the background, cancel a request that nobody waits for any more, or release its grant.
    With `at_once`, the cancellation is sent before this returns, if possible: so it is applied
    before the caller's next call."""
    cancellation: Response[Any] | None = None
    if at_once and response.done() and response.error is None:
        granted, number, *_ = response.result()
        if not granted and number is not None:
            with suppress(IslandError):  # otherwise it is sent later
                cancellation = spec.handle.cancel.options(overload="raise").remote(number)

    async def withdraw() -> None:
        answer = await await_answer(response)
        granted = answer[0]
        if not granted and answer[1] is not None:
            cancel = spec.handle.cancel
            cancel_result = await (
                call_until_answered(cancel, answer[1])
                if cancellation is None
                else await_answer(cancellation)
            )
            granted = cancel_result == spec.granted_word
        if granted and spec.undo is not None:
            await call_until_answered(spec.undo, answer[1])

    in_background(withdraw())
