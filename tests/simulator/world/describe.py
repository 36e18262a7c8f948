"""Describes the events of a scripted world in text."""

from collections.abc import Iterator, Sequence

from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import Pulse
from paxos_ray.core.position import Position
from paxos_ray.recording.replay import entries_after
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen
from tests.simulator.world.protocol_text import (
    describe_entries,
    describe_government,
    describe_register,
    describe_request,
)

ROLES = {
    "recorder": "follows",
    "writer": "leads",
    "proposer": "runs for election",
    "exiled": "was removed",
}
"""The verb for each role."""

MAX_DESCRIBED_ENTRIES = 6
"""If more entries are committed at once, only the first and the last are described."""


class ChangeDescriber:
    """Describes how one citizen has changed since it was last described."""

    __slots__ = ("role", "top")

    def __init__(self) -> None:
        self.role = "recorder"
        self.top = NOTHING

    def describe_changes(
        self, citizen: SimulatedCitizen, new_governments: Sequence[Government], brief: bool
    ) -> Iterator[str]:
        """Describe newly committed entries and any role change.

        `new_governments` are the governments that `citizen` was the first to commit. If `brief` is
        true, no other entries are described.
        """
        state = citizen.legislator.inspect()
        top, self.top = self.top, citizen.top
        if brief:
            yield from (f"{citizen} commits {describe_government(new)}" for new in new_governments)
        elif citizen.top != top:
            entries = list(entries_after(citizen.legislator, top))
            if entries and entries[0].previous != top and top != NOTHING:
                yield f"{citizen} has a new log: it begins at {entries[0].position}"
            if len(entries) > MAX_DESCRIBED_ENTRIES:
                last = describe_entries(entries[-1:])
                yield f"{citizen} commits {len(entries)} entries, {entries[0].position} to {last}"
            elif entries:
                yield f"{citizen} commits {describe_entries(entries)}"
        if state.role != self.role:
            self.role = state.role
            yield f"{citizen} {ROLES[state.role]}"


def describe_pulse(pulse: Pulse) -> Iterator[str]:
    """Yield a line for each distinct request in a pulse.

    For example: `to b c: Write (7,a) top 7/3 min 6/2: 7/4`.
    """
    lines: dict[str, list[str]] = {}
    for to, request in pulse.envelopes:
        line = describe_request(request).replace(f" {request.sender} -> {request.to}", "", 1)
        lines.setdefault(line, []).append(to)
    for line, ids in lines.items():
        yield f"to {' '.join(ids)}: {line}"


def describe_outcome(ticket: OpenTicket, position: Position | None) -> str:
    """Describe a ticket's outcome, such as `x is committed at 7/4`."""
    match ticket.kind:
        case "write":
            subject_text, verb = ticket.subject_text, "is committed at"
        case "read":
            subject_text, verb = "a read", "is confirmed as of"
        case "embark":
            subject_text, verb = f"{ticket.subject} was added", "as of"
        case "emigrate":
            subject_text, verb = f"{ticket.subject} was removed", "as of"
        case _:
            subject_text, verb = f"ticket {ticket.number}, which is not open,", "is settled at"
    if position is not None:
        return f"{subject_text} {verb} {position}"
    subject = "a read" if ticket.kind == "read" else f"{ticket.kind} {subject_text.split(' ')[0]}"
    return f"{subject}: unknown, retry"


def describe_citizen(citizen: SimulatedCitizen) -> str:
    """Describe a citizen, such as `b follows [7/0: a b | c | ]: top 7/3, min 6/2`.

    Anything unusual is appended: a promised ballot that differs from the government's, accepted
    entries, missing application state, or death.
    """
    state = citizen.legislator.inspect()
    government, dead = state.government, "" if citizen.alive else ", dead"
    if government is None:
        return f"{citizen} waits to be added{dead}"
    line = f"{citizen} {ROLES[state.role]} {describe_government(government)}: top {state.top}"
    line += f", min {state.minimum}"
    if state.promised != government.ballot:
        line += f", promised {state.promised}"
    if state.register is not None:
        line += f", {describe_register(state.register)}"
    if not state.stateful:
        line += f", without state, donor {citizen.legislator.donor or 'unknown'}"
    return line + dead


def describe_log(citizen: SimulatedCitizen) -> Iterator[str]:
    """Describe the governments and entry bodies in a citizen's log."""
    for entry in citizen.legislator.log:
        if entry.position.entry:
            body = entry.body.decode(errors="replace")
            yield f"{entry.position} {body}"
        else:
            yield describe_government(entry.body)
