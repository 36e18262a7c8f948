"""The acceptor: how every citizen handles requests, regardless of its role.

`receive` applies these rules in order:

1. Deny a request that is malformed (see `message_checks.py`) or addressed to a different republic,
   recipient or cookie. If the sender has been removed from the island, say so.
2. Append the committed entries and adopt the trim point, never leaving a gap.
3. Reject a ballot lower than the promised one, and report where this citizen's log ends.
4. If the sender is behind, reply with the entries it is missing. If this citizen is behind, say so.
5. Only then act on the request.

Replies and recordings contain the denial reasons, so their wording must not change.
"""

from paxos_ray.core.log import Entry
from paxos_ray.core.message_checks import is_request
from paxos_ray.core.messages import (
    Accept,
    Behind,
    Denied,
    Exiled,
    Lacks,
    Prepare,
    Promised,
    Received,
    Refused,
    Register,
    Reply,
    Request,
    Synchronize,
    Write,
)
from paxos_ray.core.retirement import Retired
from paxos_ray.core.state import State

REQUESTS = (Synchronize, Write, Prepare, Accept)


def receive(state: State, request: Request) -> Reply:
    """Return the reply to a request. A malformed request is denied and has no effect."""
    if (why := _reason_to_deny(state, request)) is not None:
        return Denied(why)
    if state.arrived and request.top < state.log.top:
        government = state.census.government
        if not government.lists(request.sender, request.sender_cookie):
            return Exiled(government.position.government)
    state.heard_from(request.sender)
    return _answer(state, request)


def _reason_to_deny(state: State, request: Request) -> str | None:
    if isinstance(state.role, Retired):
        return "retired"
    if not isinstance(request, REQUESTS):
        return "not a request"
    if state.republic is None or request.republic != state.republic:
        return "another republic"
    if request.to != state.id or request.cookie != state.cookie:
        return "another citizen or another cookie"
    if request.sender == state.id:
        return "sent by itself"
    return None if is_request(request, state.log.last) else "malformed"


def _answer(state: State, request: Request) -> Reply:
    if request.entries:
        state.append(request.entries, request.start)
    elif request.written is not None:
        state.commit_register(request.written, request.top)
    if request.stateful:
        state.patron = request.sender
    if not state.arrived:
        return Lacks(None if state.government is None else state.log.top, None)
    state.trim(request.minimum)
    top = state.log.top
    if request.ballot < state.promised:
        return Refused(state.promised, top, state.report())
    if top > request.top:
        entries, start = state.since(request.top)
        return Behind(top, entries, start, min(state.minimum, top))
    if top < request.top:
        return Lacks(top, state.report())
    return _act_on(state, request)


def _act_on(state: State, request: Request) -> Reply:
    """Act on a request whose sender's committed log ends where this citizen's does."""
    ballot, from_ballot_owner = request.ballot, request.ballot.id == request.sender
    proposals: tuple[Entry, ...] = ()
    match request:
        case Prepare():
            if not from_ballot_owner:
                return Denied("a ballot of another candidate")
            state.promise(ballot)
            return Promised(ballot, state.log.top, state.register, state.report())
        case Accept(chain=proposals):
            if ballot != state.promised or not from_ballot_owner:
                return Denied("a ballot that was not promised")
        case _:
            if ballot != state.census.government.ballot:
                return Denied("a ballot that is not the government's")
            if isinstance(request, Write):
                proposals = request.proposals
    if proposals:
        if proposals[0].previous != state.log.top:
            return Denied("malformed")
        state.register = Register(ballot, proposals)
        state.expect(proposals)
    if from_ballot_owner:  # a pulse from another citizen does not prove the leader is alive
        state.role.heard()
    return Received(state.log.top, state.report())
