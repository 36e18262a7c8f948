"""The model of the barrier."""

from typing import Any, NamedTuple, override

from paxos_ray.simulation.histories.history import InvalidHistory
from tests.simulator.workloads.models.model import (
    CONFIGURED_OTHERWISE,
    NOT_HELD,
    CallContext,
    ObjectModel,
    Session,
    with_defaults,
)


class Party(NamedTuple):
    """A party that waits or is inside."""

    ticket: int
    session: Session
    gathering: int
    stays: bool
    label: Any


class BarrierState(NamedTuple):
    """A barrier's state: the count of opened gatherings, the parties and the gate.

    The parties are ordered by ticket. `gate` is true while the gate is held.
    """

    opened: int = 0
    parties: int = 0
    last: int = 0
    present: tuple[Party, ...] = ()
    gate: bool = False


class BarrierModel(ObjectModel):
    """See `machines.Barrier`."""

    kind = "barrier"
    initial = BarrierState()

    @override
    def step(
        self, state: BarrierState, method: str, arguments: tuple[Any, ...]
    ) -> tuple[BarrierState, Any]:
        context, *rest = arguments
        match method, rest:
            case "session_ended", []:
                return _without(
                    state, [t for t in state.present if t.session == context.session]
                ), None
            case "over", [()]:
                return state, None
            case "arrive", [parties, *more]:
                stays, label = with_defaults(more, False, None)
                return _arrive(state, context, parties, stays, label)
            case "cancel", [ticket]:
                return _cancel(state, context, ticket)
            case "leave", [ticket]:
                return _leave(state, context, ticket)
            case "hold" | "lift", []:
                return state._replace(gate=method == "hold"), state.gate is (method == "lift")
        return state, _query(state, method, rest)


def _waiting(state: BarrierState) -> list[Party]:
    return [party for party in state.present if party.gathering == state.opened + 1]


def _inside(state: BarrierState, gathering: int) -> list[Party]:
    inside = [party for party in state.present if party.gathering == gathering]
    return inside if gathering <= state.opened else []


def _without(state: BarrierState, parties: list[Party]) -> BarrierState:
    state = state._replace(present=tuple(party for party in state.present if party not in parties))
    return state if _waiting(state) else state._replace(parties=0)


def _arrive(
    state: BarrierState, context: CallContext, parties: int, stays: bool, label: Any
) -> tuple[BarrierState, Any]:
    if state.parties not in (0, parties):
        return state, CONFIGURED_OTHERWISE
    gathering, ticket = state.opened + 1, state.last + 1
    party = Party(ticket, context.session, gathering, stays, label)
    state = state._replace(parties=parties, last=ticket, present=(*state.present, party))
    if len(_waiting(state)) < parties:
        return state, (False, ticket, gathering)
    passing = [party for party in _waiting(state) if not party.stays]
    state = _without(state, passing)._replace(opened=gathering, parties=0)
    return state, (True, ticket, gathering)


def _cancel(state: BarrierState, context: CallContext, ticket: int) -> tuple[BarrierState, Any]:
    if not 0 < ticket <= state.last:
        return state, NOT_HELD
    for party in state.present:
        if party.ticket == ticket and party.session != context.session:
            return state, NOT_HELD
        if party.ticket == ticket and party.gathering > state.opened:
            return _without(state, [party]), "cancelled"
    return state, "opened"


def _leave(state: BarrierState, context: CallContext, ticket: int) -> tuple[BarrierState, Any]:
    for party in state.present:
        if (party.ticket, party.session) == (ticket, context.session):
            if party.gathering <= state.opened:
                state = _without(state, [party])
                return state, (not _inside(state, party.gathering), party.gathering)
    return state, NOT_HELD


def _query(state: BarrierState, method: str, rest: list[Any]) -> Any:
    match method, rest:
        case "held", []:
            return state.gate
        case "opened", []:
            return state.opened
        case "parties", []:
            return state.parties
        case "waiting", []:
            return [(party.ticket, party.label, party.session) for party in _waiting(state)]
        case "inside", _:
            gathering = rest[0] if rest else state.opened
            return [(p.ticket, p.label, p.session) for p in _inside(state, gathering)]
        case "state", [ticket]:
            gatherings = [party.gathering for party in state.present if party.ticket == ticket]
            if not gatherings:
                return "passed"
            return "inside" if gatherings[0] <= state.opened else "waiting"
    raise InvalidHistory(f"a barrier has no {method}{tuple(rest)!r}")
