"""Describes events on a stage."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from paxos_ray.core.describe import (
    describe_entries,
    describe_government,
    describe_register,
    describe_request,
)
from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import Pulse
from paxos_ray.core.position import Position
from paxos_ray.recording.replay import entries_after
from paxos_ray.simulation.world.citizen import SimulatedCitizen, Ticket

ROLES = {
    "recorder": "follows",
    "writer": "leads",
    "proposer": "runs for election",
    "exiled": "was removed",
}
"""What a citizen does, by the name of its role."""

MANY = 6
"""If more entries are committed at once, only the first and the last are described."""


class Look:
    """The state of a citizen that was last described."""

    __slots__ = ("role", "top")

    def __init__(self) -> None:
        self.role = "recorder"
        self.top = NOTHING

    def news(
        self, who: SimulatedCitizen, founded: Sequence[Government], brief: bool
    ) -> Iterator[str]:
        """Describe new committed entries and a new role. `founded` are the governments that `who`
        was the first to commit. If `brief`, no other entries are described."""
        seen = who.legislator.inspect()
        top, self.top = self.top, who.top
        if brief:
            yield from (f"{who} commits {describe_government(new)}" for new in founded)
        elif who.top != top:
            entries = list(entries_after(who.legislator, top))
            if entries and entries[0].previous != top and top != NOTHING:
                yield f"{who} has a new log: it begins at {entries[0].position}"
            if len(entries) > MANY:
                last = describe_entries(entries[-1:])
                yield f"{who} commits {len(entries)} entries, {entries[0].position} to {last}"
            elif entries:
                yield f"{who} commits {describe_entries(entries)}"
        if seen.role != self.role:
            self.role = seen.role
            yield f"{who} {ROLES[seen.role]}"


def describe_pulse(pulse: Pulse) -> Iterator[str]:
    """`to b c: Write (7,a) top 7/3 min 6/2: 7/4`: a line for each different request."""
    lines: dict[str, list[str]] = {}
    for to, request in pulse.envelopes:
        line = describe_request(request).replace(f" {request.sender} -> {request.to}", "", 1)
        lines.setdefault(line, []).append(to)
    for line, ids in lines.items():
        yield f"to {' '.join(ids)}: {line}"


def describe_outcome(ticket: Ticket, position: Position | None) -> str:
    """`x is committed at 7/4`: the outcome of a ticket."""
    match ticket.kind:
        case "write":
            what, done = ticket.what, "is committed at"
        case "read":
            what, done = "a read", "is confirmed as of"
        case "embark":
            what, done = f"{ticket.subject} was added", "as of"
        case "emigrate":
            what, done = f"{ticket.subject} was removed", "as of"
        case _:
            what, done = f"ticket {ticket.number}, which is not open,", "is settled at"
    if position is not None:
        return f"{what} {done} {position}"
    subject = "a read" if ticket.kind == "read" else f"{ticket.kind} {what.split(' ')[0]}"
    return f"{subject}: unknown, retry"


def describe_citizen(who: SimulatedCitizen) -> str:
    """`b follows [7/0: a b | c | ]: top 7/3, min 6/2`: the state of a citizen. What is unusual is
    added: another promised ballot than the government's, accepted entries, a missing application
    state, death."""
    seen = who.legislator.inspect()
    government, dead = seen.government, "" if who.alive else ", dead"
    if government is None:
        return f"{who} waits to be added{dead}"
    line = f"{who} {ROLES[seen.role]} {describe_government(government)}: top {seen.top}"
    line += f", min {seen.minimum}"
    if seen.promised != government.ballot:
        line += f", promised {seen.promised}"
    if seen.register is not None:
        line += f", {describe_register(seen.register)}"
    if not seen.stateful:
        line += f", without state, donor {who.legislator.donor or 'unknown'}"
    return line + dead


def describe_log(who: SimulatedCitizen) -> Iterator[str]:
    """The citizen's log: governments, and the bodies of entries."""
    for entry in who.legislator.log:
        if entry.position.entry:
            body = entry.body.decode(errors="replace")
            yield f"{entry.position} {body}"
        else:
            yield describe_government(entry.body)
