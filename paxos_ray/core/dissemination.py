"""Replicates the committed log to a citizen's targets and records their replies."""

from typing import Any, override

from paxos_ray.core.census import Contact
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import (
    Behind,
    Exiled,
    Lacks,
    Promised,
    Pulse,
    Received,
    Refused,
    Synchronize,
)
from paxos_ray.core.state import Flight, Role, State


def note_reply(state: State, contact: Contact, reply: Any) -> bool:
    """Update a contact's progress from its reply.

    A lost (None) or unexpected reply counts as silence. Returns whether the contact is missing
    entries that the next request will carry.
    """
    before = (contact.top, contact.accepted)
    contact.in_flight = None
    if reply is not None:
        state.heard_from(contact.id)
    match reply:
        case Received(top=top, report=report) | Promised(top=top, report=report):
            if contact.accepted is not None and top != contact.top and top >= contact.accepted[1]:
                contact.accepted = None
            contact.top = top
            state.census.answered(contact, report, state.now)
        case Refused(promised=promised, top=top, report=report):
            state.note_number(promised.number)
            contact.top, contact.accepted = top, None
            state.census.answered(contact, report, state.now)
        case Lacks(top=top, report=report):
            contact.top, contact.accepted = top or NOTHING, None
            state.census.answered(contact, report, state.now)
        case Behind(top=top):
            contact.top = top
            state.census.answered(contact, None, state.now)
        case _:
            state.census.failed(contact, state.now)
    return isinstance(reply, Lacks) and (contact.top, contact.accepted) != before


def catch_up(state: State, replies: dict[str, Any]) -> None:
    """Append the entries returned by citizens that are ahead of this one.

    An `Exiled` reply from a later government marks this citizen as removed.
    """
    for reply in replies.values():
        if type(reply) is Received:
            continue
        if isinstance(reply, Behind):
            state.note_number(reply.top.government)
            state.append(reply.entries, reply.start)
            state.trim(reply.minimum)
        elif isinstance(reply, Exiled) and reply.number > state.log.top.government:
            state.exiled, state.active = True, False


class Dissemination(Role):
    """Replicates the committed log to each target at that target's pace.

    Reachable targets share a pulse.
    """

    @override
    def outbox(self) -> Pulse | None:
        """Return a pulse for all due targets that are reachable, or else for one that isn't."""
        state = self.state
        if not state.active:
            return None
        now, top = state.now, state.log.top
        due = [
            contact
            for contact in state.census.targets
            if contact.in_flight is None
            and (contact.due <= now or (contact.expected != top and not contact.failing))
        ]
        if not due:
            return None
        reachable = [contact for contact in due if not contact.failing]
        return self.replicate(reachable or due[:1])

    def replicate(self, contacts: list[Contact]) -> Pulse:
        """Send a `synchronize` to these contacts."""
        state = self.state
        pulse = state.send(self, Synchronize, contacts, state.census.government.ballot)
        for contact in contacts:
            contact.due = state.now + self._interval_of(contact)
            contact.in_flight = pulse.id
        return pulse

    @override
    def sent(self, flight: Flight, replies: dict[str, Any]) -> None:
        """Record the replies. A contact that made progress is sent the rest immediately."""
        state = self.state
        catch_up(state, replies)
        for contact in flight.contacts:
            if contact.in_flight != flight.pulse.id:
                continue
            before = contact.top
            note_reply(state, contact, replies[contact.id])
            if contact.top != before:
                contact.expected = contact.top
            else:
                contact.needs_more = False  # it made no progress, so hurrying would not help

    def _interval_of(self, contact: Contact) -> int:
        """Return the delay before the next pulse to this contact, in ms.

        The delay is shorter while the contact has not reported or is not listed as acclimated.
        """
        ping, acclimated = self.state.limits.ping, self.state.census.government.acclimated
        caught_up = contact.report is not None and contact.id in acclimated
        return ping if caught_up or contact.failing else max(1, ping // 4)

    @override
    def wakeup(self) -> int | None:
        """Return the time at which the next target is due."""
        if not self.state.active:
            return None
        now, top = self.state.now, self.state.log.top
        due = [
            now if contact.expected != top and not contact.failing else contact.due
            for contact in self.state.census.targets
            if contact.in_flight is None
        ]
        return min(due) if due else None
