"""The model of the lock, the semaphore and the election."""

from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple, override

from paxos_ray.simulation.histories.history import InvalidHistory
from tests.simulator.workloads.models.model import (
    CONFIGURED_OTHERWISE,
    INVALID,
    NOT_HELD,
    CallContext,
    ObjectModel,
    Session,
    stamp_after,
    with_defaults,
)


class PermitRequest(NamedTuple):
    """A request for permits.

    While the request waits, `lease_ms` is the requested lease. Once it is granted, `expires` is
    when the lease ends.
    """

    number: int
    session: Session
    permits: int
    lease_ms: int | None
    label: Any
    expires: int | None = None
    kept_ms: int | None = None  # the lease that outlasts the session


class GrantsState(NamedTuple):
    """The state: grants and waiting requests, ordered by number."""

    limit: int = 1
    configured: bool = False
    last: int = 0
    held: tuple[PermitRequest, ...] = ()
    wait_queue: tuple[PermitRequest, ...] = ()


class GrantsModel(ObjectModel):
    """Models `machines.Lock`, `machines.Semaphore` and `machines.Election`.

    Where they use different names for the same operation, the model accepts all of them.
    """

    initial = GrantsState()

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self._granted = "elected" if kind == "election" else "granted"

    def due(self, state: GrantsState) -> list[tuple[int, Any]]:
        """See `ObjectModel.due`: leases."""
        return sorted((h.expires, h.number) for h in state.held if h.expires is not None)

    @override
    def step(
        self, state: GrantsState, method: str, arguments: tuple[Any, ...]
    ) -> tuple[GrantsState, Any]:
        context, *rest = arguments
        match method, rest:
            case "session_ended", []:
                held = tuple(outlasting(state.held, context))
                wait_queue = tuple(w for w in state.wait_queue if w.session != context.session)
                return grant_waiting(
                    state._replace(held=held, wait_queue=wait_queue), context
                ), None
            case "over", [numbers]:
                held = tuple(h for h in state.held if h.number not in numbers)
                return grant_waiting(state._replace(held=held), context), None
            case "acquire", _:
                permits = [1] if self.kind == "lock" else []
                return request_permits(
                    state, context, *with_defaults([*permits, *rest], 1, None, True, None)
                )
            case "share", _:
                return request_permits(state, context, 0, *with_defaults(rest, None, True, None))
            case "campaign", _:
                value, lease_ms = with_defaults(rest, None, None)
                return request_permits(state, context, 1, lease_ms, True, value)
            case (("release" | "resign" | "proclaim" | "renew" | "keep_alive"), [number, *_]) if (
                not is_held_by_caller(state, context, number)
            ):
                return state, NOT_HELD
            case (("release" | "resign"), [number]):
                return revoke(state, context, number)[0], None
            case "proclaim", [number, value]:
                held = tuple(h._replace(label=value) for h in state.held)
                return state._replace(held=held), None
            case "renew", [number, *lease]:
                return renew(state, context, number, *lease)
            case "keep_alive", [number, lease_ms]:
                kept = (
                    h._replace(kept_ms=lease_ms) if h.number == number else h for h in state.held
                )
                return renew(state._replace(held=tuple(kept)), context, number, lease_ms)
            case "cancel", [number]:
                return self._cancel(state, context, number)
            case "revoke", [number]:
                return revoke(state, context, number)
            case "configure", [permits]:
                if state.configured:
                    return state, False if state.limit == permits else CONFIGURED_OTHERWISE
                state = state._replace(limit=permits, configured=True)
                return grant_waiting(state, context), True
            case "resize", [permits]:
                after = state._replace(limit=permits, configured=True)
                return grant_waiting(after, context), state.limit
        return state, self._query(state, method, rest)

    def _cancel(
        self, state: GrantsState, context: CallContext, number: int
    ) -> tuple[GrantsState, Any]:
        """Withdraw a waiting request."""
        for request in (*state.held, *state.wait_queue):
            if request.number == number and request.session != context.session:
                return state, NOT_HELD
        if is_held_by_caller(state, context, number):
            return state, self._granted
        wait_queue = tuple(w for w in state.wait_queue if w.number != number)
        outcome = "gone" if wait_queue == state.wait_queue else "cancelled"
        return grant_waiting(state._replace(wait_queue=wait_queue), context), outcome

    def _query(self, state: GrantsState, method: str, rest: list[Any]) -> Any:
        has_permits = self.kind == "semaphore"
        match method, rest:
            case "state", [number]:
                if any(h.number == number for h in state.held):
                    return self._granted, 0
                numbers = [w.number for w in state.wait_queue]
                return ("waiting", numbers.index(number)) if number in numbers else ("gone", 0)
            case (("holder" | "leader"), []):
                holders = [(h.number, h.label, h.expires, h.session) for h in state.held]
                return holders[0] if holders else None
            case (("waiters" | "candidates"), _):
                waiting = [
                    (w.number, w.label, *[w.permits] * has_permits, w.session)
                    for w in state.wait_queue
                ]
                return waiting[: rest[0]] if rest else waiting
            case "limit", []:
                return state.limit
            case "available", []:
                return max(0, free(state))
            case "holders", [] if self.kind == "lock":
                return [
                    (h.number, h.label, not h.permits, h.expires, h.session) for h in state.held
                ]
            case "holders", []:
                return [(h.number, h.label, h.permits, h.expires, h.session) for h in state.held]
        raise InvalidHistory(f"a {self.kind} has no {method}{tuple(rest)!r}")


def outlasting[Holder: Any](holders: Iterable[Holder], context: CallContext) -> Iterator[Holder]:
    """Yield the holders that remain when the caller's session ends."""
    for holder in holders:
        if holder.session != context.session:
            yield holder
        elif holder.kept_ms is not None:
            latest = context.stamp + holder.kept_ms
            expires = min(latest, holder.expires or latest)
            yield holder._replace(session=(0, 0), expires=expires, kept_ms=None)


def free(state: GrantsState) -> int:
    """Return the number of free permits."""
    return state.limit - sum(h.permits for h in state.held)


def _fits(state: GrantsState, permits: int) -> bool:
    """Return whether this many permits can be granted now. A shared lock requests zero."""
    if permits == 0:
        return free(state) > 0
    return permits <= free(state) and all(h.permits for h in state.held)


def is_held_by_caller(state: GrantsState, context: CallContext, number: int) -> bool:
    """Return whether the caller holds the grant."""
    return any(h.number == number and h.session == context.session for h in state.held)


def grant_waiting(state: GrantsState, context: CallContext) -> GrantsState:
    """Grant the waiting requests in order, while there are enough permits for the first one."""
    while state.wait_queue and _fits(state, state.wait_queue[0].permits):
        first = state.wait_queue[0]
        granted = first._replace(lease_ms=None, expires=stamp_after(context.stamp, first.lease_ms))
        state = state._replace(held=(*state.held, granted), wait_queue=state.wait_queue[1:])
    return state


def request_permits(
    state: GrantsState,
    context: CallContext,
    permits: int,
    lease_ms: int | None,
    wait: bool,
    label: Any,
) -> tuple[GrantsState, Any]:
    """Ask for permits."""
    if permits > state.limit:
        return state, INVALID
    number = state.last + 1
    request = PermitRequest(number, context.session, permits, lease_ms, label)
    after = grant_waiting(
        state._replace(last=number, wait_queue=(*state.wait_queue, request)), context
    )
    granted = number in [h.number for h in after.held]
    if granted or wait:
        return after, (granted, number)
    return state, (False, None)


def revoke(state: GrantsState, context: CallContext, number: int) -> tuple[GrantsState, Any]:
    """Revoke a grant, regardless of which session holds it."""
    held = tuple(h for h in state.held if h.number != number)
    return grant_waiting(state._replace(held=held), context), held != state.held


def renew(
    state: GrantsState, context: CallContext, number: int, lease_ms: int | None = None
) -> tuple[GrantsState, Any]:
    """Restart the lease."""
    expires = stamp_after(context.stamp, lease_ms)
    held = tuple(h._replace(expires=expires) if h.number == number else h for h in state.held)
    return state._replace(held=held), expires
