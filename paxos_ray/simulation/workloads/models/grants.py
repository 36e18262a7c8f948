"""The model of the lock, the semaphore and the election."""

from __future__ import annotations

from typing import Any, NamedTuple

from paxos_ray.simulation.histories.history import InvalidHistory
from paxos_ray.simulation.workloads.models.model import (
    INVALID,
    NOT_HELD,
    OTHERWISE,
    CallContext,
    ObjectModel,
    Session,
    at,
    filled,
)


class Request(NamedTuple):
    """A request for permits. While it waits, `lease_ms` is the lease that it asks for; once it is
    granted, `expires` is the end of that."""

    number: int
    session: Session
    permits: int
    lease_ms: int | None
    label: Any
    expires: int | None = None


class Grants(NamedTuple):
    """The state: grants and waiting requests, ordered by number."""

    limit: int = 1
    configured: bool = False
    last: int = 0
    held: tuple[Request, ...] = ()
    line: tuple[Request, ...] = ()


class GrantsModel(ObjectModel):
    """See `machines.Lock`, `machines.Semaphore` and `machines.Election`. Where they only use other
    names for the same thing, the model knows all of them."""

    initial = Grants()

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self._granted = "elected" if kind == "election" else "granted"

    def due(self, state: Grants) -> list[tuple[int, Any]]:
        """See `ObjectModel.due`: leases."""
        return sorted((h.expires, h.number) for h in state.held if h.expires is not None)

    def step(self, state: Grants, method: str, arguments: tuple[Any, ...]) -> tuple[Grants, Any]:
        """See `Model.step`."""
        where, *rest = arguments
        match method, rest:
            case "session_ended", []:
                held = tuple(h for h in state.held if h.session != where.session)
                line = tuple(w for w in state.line if w.session != where.session)
                return served(state._replace(held=held, line=line), where), None
            case "over", [numbers]:
                held = tuple(h for h in state.held if h.number not in numbers)
                return served(state._replace(held=held), where), None
            case "acquire", _:
                permits = [1] if self.kind == "lock" else []
                return ask(state, where, *filled([*permits, *rest], 1, None, True, None))
            case "share", _:
                return ask(state, where, 0, *filled(rest, None, True, None))
            case "campaign", _:
                value, lease_ms = filled(rest, None, None)
                return ask(state, where, 1, lease_ms, True, value)
            case (("release" | "resign" | "proclaim" | "renew"), [number, *_]) if not mine(
                state, where, number
            ):
                return state, NOT_HELD
            case (("release" | "resign"), [number]):
                return revoke(state, where, number)[0], None
            case "proclaim", [number, value]:
                held = tuple(h._replace(label=value) for h in state.held)
                return state._replace(held=held), None
            case "renew", [number, *lease]:
                return renew(state, where, number, *lease)
            case "cancel", [number]:
                return self._cancel(state, where, number)
            case "revoke", [number]:
                return revoke(state, where, number)
            case "configure", [permits]:
                if state.configured:
                    return state, False if state.limit == permits else OTHERWISE
                state = state._replace(limit=permits, configured=True)
                return served(state, where), True
            case "resize", [permits]:
                after = state._replace(limit=permits, configured=True)
                return served(after, where), state.limit
        return state, self._look(state, method, rest)

    def _cancel(self, state: Grants, where: CallContext, number: int) -> tuple[Grants, Any]:
        """Withdraw a waiting request."""
        for each in (*state.held, *state.line):
            if each.number == number and each.session != where.session:
                return state, NOT_HELD
        if mine(state, where, number):
            return state, self._granted
        line = tuple(w for w in state.line if w.number != number)
        outcome = "gone" if line == state.line else "cancelled"
        return served(state._replace(line=line), where), outcome

    def _look(self, state: Grants, method: str, rest: list[Any]) -> Any:
        many = self.kind == "semaphore"
        match method, rest:
            case "state", [number]:
                if any(h.number == number for h in state.held):
                    return self._granted, 0
                numbers = [w.number for w in state.line]
                return ("waiting", numbers.index(number)) if number in numbers else ("gone", 0)
            case (("holder" | "leader"), []):
                holders = [(h.number, h.label, h.expires, h.session) for h in state.held]
                return holders[0] if holders else None
            case (("waiters" | "candidates"), _):
                waiting = [(w.number, w.label, *[w.permits] * many, w.session) for w in state.line]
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


def free(state: Grants) -> int:
    """The number of free permits."""
    return state.limit - sum(h.permits for h in state.held)


def _fits(state: Grants, permits: int) -> bool:
    """Whether so many permits can be granted now. A request to share a lock is for none."""
    if permits == 0:
        return free(state) > 0
    return permits <= free(state) and all(h.permits for h in state.held)


def mine(state: Grants, where: CallContext, number: int) -> bool:
    """Whether the caller holds the grant."""
    return any(h.number == number and h.session == where.session for h in state.held)


def served(state: Grants, where: CallContext) -> Grants:
    """Grant the waiting requests in order, while there are enough permits for the first one."""
    while state.line and _fits(state, state.line[0].permits):
        first = state.line[0]
        granted = first._replace(lease_ms=None, expires=at(where.stamp, first.lease_ms))
        state = state._replace(held=(*state.held, granted), line=state.line[1:])
    return state


def ask(
    state: Grants, where: CallContext, permits: int, lease_ms: int | None, wait: bool, label: Any
) -> tuple[Grants, Any]:
    """Ask for permits."""
    if permits > state.limit:
        return state, INVALID
    number = state.last + 1
    waits = Request(number, where.session, permits, lease_ms, label)
    after = served(state._replace(last=number, line=(*state.line, waits)), where)
    granted = number in [h.number for h in after.held]
    if granted or wait:
        return after, (granted, number)
    return state, (False, None)


def revoke(state: Grants, where: CallContext, number: int) -> tuple[Grants, Any]:
    """End a grant of any session."""
    held = tuple(h for h in state.held if h.number != number)
    return served(state._replace(held=held), where), held != state.held


def renew(
    state: Grants, where: CallContext, number: int, lease_ms: int | None = None
) -> tuple[Grants, Any]:
    """Start the lease again."""
    expires = at(where.stamp, lease_ms)
    held = tuple(h._replace(expires=expires) if h.number == number else h for h in state.held)
    return state._replace(held=held), expires
