"""Waits for a replicated object to grant a request, and withdraws abandoned requests."""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any, ClassVar, Literal, NamedTuple, Self

from paxos_ray.client.client import Client
from paxos_ray.client.outages import timed_out
from paxos_ray.client.response import Response
from paxos_ray.client.steps import lent_variables
from paxos_ray.client.streams.event_buffer import Change
from paxos_ray.core.position import Position
from paxos_ray.core.retirement import EPOCH
from paxos_ray.handles.background import KeptLease, await_answer, call_until_answered, in_background
from paxos_ray.handles.contexts import HandleContext
from paxos_ray.handles.grants import Grant, GrantId, Lease
from paxos_ray.handles.loss_watch import OnLost, check_callback, known_lease, watch_grant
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
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import MachineError, NotHeld
from paxos_ray.machines.replica.registry import RETIRED
from paxos_ray.machines.standard.offers import PASSED
from paxos_ray.machines.values.checks import Duration, flag, in_milliseconds
from paxos_ray.system import real_time
from paxos_ray.wire.errors import (
    EventsGone,
    InvalidArgument,
    IslandError,
    NoQuorum,
    OutcomeUnknown,
    TimedOut,
)
from paxos_ray.wire.settings import SESSION_LEAST_MS


class RequestStatus(NamedTuple):
    """The current state of a request; `payload` is the value that came with the grant."""

    state: Literal["held", "waiting", "lost", "retired", "session ended", "passed over"]
    payload: Any = None


WAITING, LOST = RequestStatus("waiting"), RequestStatus("lost")
OBJECT_RETIRED, SESSION_ENDED = RequestStatus("retired"), RequestStatus("session ended")
PASSED_OVER = RequestStatus("passed over")

CLAIM_MS = 3_000
"""How long a queue or a rate limiter waits for a waiter's first claim, in log time."""

_MAX_CLAIM_MS = 60_000

_UNANSWERED_MESSAGE = "no response in time; the request is being withdrawn"


class GrantingHandle(StandardObject):
    """Base class for handles whose objects grant requests in order."""

    __slots__ = ()

    state: Any
    """Returns whether a request was granted or is still waiting."""
    cancel: Any
    """Cancels a waiting request."""


class Request(NamedTuple):
    """The call that makes a request, and the call that confirms it.

    `confirm` is None unless a grant must be confirmed after a wait. Apart from confirming, it
    behaves like `cancel`.
    """

    ask: StandardCall[Any, Any]
    arguments: tuple[Any, ...]
    confirm: StandardCall[Any, Any] | None


class RequestSpec[T]:
    """Describes how to make, watch, cancel and release one kind of request.

    Attributes:
        ask: The call that makes the request. It returns whether the request was granted, the
            request number (None if it was rejected), and possibly more fields.
        arguments: Builds the arguments for `ask`, given whether the caller can wait. If the caller
            cannot, an object that supports it is told to reject the request instead of queuing it.
        granted_word: The string that denotes a grant in events and in the results of `state` and
            `cancel`.
    """

    ends_with_session: ClassVar[bool] = True
    """Whether a grant ends with the session that requested it.

    If so, it is safe to repeat the request after the session has ended.
    """

    timeout_message = "not granted in time"
    """The message to use for `TimedOut`."""

    on_lost: OnLost | None = None
    lease_ms: int | None = None
    """The requested lease, if there is an `on_lost` or it is kept alive."""
    is_kept_alive = False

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

    def with_options(
        self, on_lost: OnLost | None, lease_ms: Duration | None, keep_alive: bool
    ) -> Self:
        """Set the holder's options and return this object. Raises `InvalidArgument`."""
        if keep_alive is not False and flag("keep_alive", keep_alive):
            if lease_ms is None:
                raise InvalidArgument(
                    "keep_alive needs lease_ms: choose a lease that is longer than a failover, "
                    "and than any work that can outlive this process"
                )
            self.is_kept_alive = True
        if on_lost is not None:
            check_callback(on_lost)
            self.on_lost = on_lost
        if on_lost is not None or self.is_kept_alive:
            self.lease_ms = in_milliseconds(lease_ms)  # `ask` rejects an invalid one
        return self

    @property
    def undo(self) -> StandardCall[Any, Any] | None:
        """The call that releases a grant after its caller has stopped waiting."""
        return self.give_back

    def request(self, may_wait: bool, claim_ms: int) -> Request:
        """Return the next request to make.

        An object that makes offers passes over a waiter that confirms none within `claim_ms`.
        """
        return Request(self.ask, self.arguments(may_wait), None)

    def accept(self, answer: tuple[Any, ...], status: RequestStatus) -> Steps[RequestStatus | None]:
        """Validate a grant before returning it to the caller.

        Returns None if the grant was unusable and has ended. The request is then repeated.
        """
        yield from ()
        return status

    def value(self, answer: tuple[Any, ...], payload: Any) -> T:
        """Build the caller's result.

        `answer` is the result of `ask`, and `payload` is the value that came with the grant.
        """
        number: T = answer[1]
        return number

    def key(self, answer: tuple[Any, ...]) -> Any:
        """Return the key under which this request's events are published."""
        return answer[1]

    def query_status(self, answer: tuple[Any, ...]) -> Steps[RequestStatus]:
        """Query the request's current state. `answer` is the result of `ask`."""
        state, payload = yield from ask(self.handle.state, answer[1])
        if state == self.granted_word:
            return RequestStatus("held", payload)
        return WAITING if state == "waiting" else LOST

    def status_after(self, answer: tuple[Any, ...], event: Any) -> RequestStatus:
        """Return the request's state after an event with its key."""
        event_name, _, *payload = event
        if event_name != self.granted_word:
            return LOST
        return RequestStatus("held", payload[0] if payload else None)


def obtain(spec: RequestSpec[Any]) -> Steps[tuple[tuple[Any, ...], Any]]:
    """Make a request and wait until it is granted.

    If the session ends during the wait or the request is passed over, it loses its place in the
    wait queue and is repeated. If the caller stops waiting for any reason, the request is
    withdrawn, in a background thread if it cannot be withdrawn immediately. Errors from `ask`
    propagate.

    Returns:
        The result of `ask` and the value that came with the grant.

    Raises:
        TimedOut: The request was not granted in time.
        NotHeld: The request was granted, but was lost before this process learned of the grant.
    """
    response: Response[Any] | None = None  # the call to withdraw if this fails
    tried = False
    client, claim_ms = spec.handle.client, CLAIM_MS
    try:
        while True:
            lease = Lease.starting_now(spec.lease_ms)
            may_wait = yield from has_time()
            request, arguments, confirm = spec.request(may_wait, claim_ms)
            response = yield from send(request, *arguments)
            kept = None
            if spec.is_kept_alive and spec.lease_ms is not None:
                kept = KeptLease(spec.handle, spec.lease_ms, response, confirm, spec.granted_word)
            note_wait(response)
            answer, status = yield from _final_status(spec, response, confirm)
            if status.state == "held":
                accepted = yield from spec.accept(answer, status)
                if accepted is None:
                    response = None
                    continue
                try:
                    if spec.give_back is not None:
                        yield from _start_holding(spec, answer[1], lease, kept)
                except NotHeld:
                    if answer[0] or not spec.is_kept_alive:
                        raise
                    status = PASSED_OVER  # it ended before its first renewal, so ask again
                    _forget(spec, answer[1])
                else:
                    return answer, accepted.payload
            elif status is LOST and spec.is_kept_alive:
                if lease.left_s(1.0) < 0 or not client.link.has_real_time:  # it may have expired
                    status = PASSED_OVER
                    _forget(spec, answer[1])
            response = None
            if status is PASSED_OVER:  # a slow connection or a busy process needs more time
                claim_ms = min(2 * claim_ms, _MAX_CLAIM_MS)
            if status is LOST:
                raise NotHeld(f"{spec.handle!r}: request {answer[1]} is no longer held or waiting")
            if status is OBJECT_RETIRED:
                _forget(spec, answer[1])
                raise NotHeld(f"{spec.handle!r}: retired while request {answer[1]} was waiting")
            # If the session had already ended, the request was never queued, so retry it once.
            if status is WAITING or ((tried or answer) and not (yield from has_time())):
                raise timed_out(
                    f"{spec.handle!r}: {spec.timeout_message}; the request was withdrawn"
                )
            tried = True
    except MachineError:  # rejected or lost, so there is nothing to withdraw
        raise
    except BaseException as error:
        if response is not None:
            # The garbage collector can run this code at any time, and must not make a call.
            _withdraw(spec, response, at_once=not isinstance(error, GeneratorExit))
        raise


def _id_of(spec: RequestSpec[Any], number: int) -> GrantId:
    return GrantId(spec.handle.machine.kind, spec.handle.name, number)


def _forget(spec: RequestSpec[Any], number: int) -> None:
    """Give up a grant that its caller never received."""
    if (grant := Grant.find(spec.handle.client, _id_of(spec, number))) is not None:
        grant.forget()


def _start_holding(
    spec: RequestSpec[Any], number: int, lease: Lease, kept: KeptLease | None
) -> Steps[None]:
    """Track a grant that is about to be returned to its holder."""
    handle = spec.handle
    id = _id_of(spec, number)
    if kept is not None:
        with _describe_timeouts(handle, _UNANSWERED_MESSAGE):
            renewed = yield from kept.receive(handle, id)
        if spec.on_lost is not None:
            watch_grant(handle, renewed, renewed.lease, spec.on_lost)
    elif spec.on_lost is not None:
        lease = yield from known_lease(handle, id, lease, spec.lease_ms)
        if (grant := Grant.track(handle.client, id, lease)) is None:
            raise NotHeld(f"{handle!r}: {number} was granted, but its session ended")
        watch_grant(handle, grant, lease, spec.on_lost)
    elif (grant := Grant.find(handle.client, id)) is not None:
        grant.end_wait()
    note_grant(handle.client.island_id, id.name, id.kind, number)


def acquire[T](spec: RequestSpec[T]) -> Steps[T]:
    """Make a request, wait for the grant and return its value. See `obtain`."""
    lent = lent_variables(spec.handle.client)
    context = current_context.get() if lent is None else lent.get(current_context)
    answer, payload = yield from obtain(spec)
    if isinstance(context, HandleContext):
        if (grant := Grant.find(spec.handle.client, _id_of(spec, answer[1]))) is not None:
            context._note_grant(grant)
    return spec.value(answer, payload)


def retry_on_event[T](
    handle: StandardObject, key: Any, attempt: Callable[[], Steps[T | None]], message: str
) -> Steps[T]:
    """Call `attempt` until it returns something other than None.

    Retries after each event with the given key, and when the object is retired. On timeout, raises
    `TimedOut` with `message`.
    """
    with _describe_timeouts(handle, message):
        result = yield from attempt()
        if result is None:
            if not (yield from has_time()):
                raise TimedOut
            result = yield from _watch_until(handle, key, lambda _: attempt())
    return result


def _watch_until[T](
    handle: StandardObject, key: Any, check: Callable[[Change | None], Steps[T | None]]
) -> Steps[T]:
    """Call `check` with each event until it returns something other than None.

    Only events with the given key or without a key are passed. A watch misses earlier events, so
    `check` is also called with None whenever a watch starts. The watch starts no later than the
    last response that this process received.
    """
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
def _describe_timeouts(handle: StandardObject, message: str) -> Iterator[None]:
    """Re-raise a timeout as a `TimedOut` that includes the handle and `message`."""
    try:
        yield
    except NoQuorum, NotSent, OutcomeUnknown:
        raise  # their messages are more specific
    except TimedOut:
        raise timed_out(f"{handle!r}: {message}") from None


def _final_status(
    spec: RequestSpec[Any], response: Response[Any], confirm: StandardCall[Any, Any] | None
) -> Steps[tuple[tuple[Any, ...], RequestStatus]]:
    """Return the result of `ask` and the request's final state.

    The state is `WAITING` if the wait timed out, in which case the request has been cancelled.
    """
    try:
        with _describe_timeouts(spec.handle, _UNANSWERED_MESSAGE):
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
    # The first renewal confirms a kept lease. Unlike `cancel`, it does not wait for an upload.
    is_certain = is_certain or spec.is_kept_alive
    # A recovery may have lost the request and assigned its number to another one.
    is_certain = is_certain and _epoch_of(spec.handle.client) == epoch
    is_claimed = confirm is None or (spec.is_kept_alive and spec.handle.client.link.has_real_time)
    if status is OBJECT_RETIRED or (status.state == "held" and is_certain and is_claimed):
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
    """Cancel a request whose last known state is `known`.

    Returns `WAITING` if the request was still waiting, or else its state before the cancellation.
    """
    try:
        cancel_result = yield from ask(cancel, answer[1])
    except OutcomeUnknown, NotHeld:
        return SESSION_ENDED
    if cancel_result == "cancelled":
        return WAITING
    if cancel_result != spec.granted_word:
        return PASSED_OVER if cancel_result == PASSED else LOST
    return known if known.state == "held" else (yield from spec.query_status(answer))


def _session_of(client: Client) -> Position | None:
    """Return the client's session name, or None if it has no live session."""
    session = client.session
    return None if session is None else session.name


def _epoch_of(client: Client) -> int:
    """Return a number that increases with the client's first response after a recovery."""
    return 0 if client.seen is None else client.seen.government // EPOCH


def _withdraw(spec: RequestSpec[Any], response: Response[Any], at_once: bool) -> None:
    """Cancel an abandoned request or release its grant, in the background.

    With `at_once`, the cancellation is sent before this function returns, if possible, so that it
    is applied before the caller's next call.
    """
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
