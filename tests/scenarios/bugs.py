"""The bugs that scenarios guard against: each changes one rule in the source of the core.

A scenario names them in its line `guards against:`. `owner` is the class or module whose function
`name` contains the text `rule`; planting the bug replaces it by `instead`.
"""

from typing import Any, NamedTuple

import pytest

from paxos_ray.core import dissemination, next_change, request_handlers, state
from paxos_ray.core.census import Census
from paxos_ray.core.election import Proposer
from paxos_ray.core.follower import Follower
from paxos_ray.core.leader import Leader
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.state import State
from tests.core.harness import plant


class Bug(NamedTuple):
    """The location of a rule, and its replacement.

    An `early` bug is in the construction of citizens, and is planted before there are any.
    """

    owner: Any
    name: str
    rule: str
    instead: str
    early: bool = False

    def plant(self, patch: pytest.MonkeyPatch) -> None:
        """Plant it until the patch is undone."""
        plant(patch, self.owner, self.name, self.rule, self.instead)


ELECTIONS = {
    "a pending government of the ballot's own number": Bug(
        Proposer, "_elect", ">= ballot.number", "> 10 * ballot.number"
    ),
    "a register dropped when its base moves": Bug(
        State,
        "commit",
        "self.register = uncommitted_part(register, self.log.top)",
        "self.register = None",
    ),
    "a register stays that the log has left": Bug(
        state,
        "uncommitted_part",
        "return register if entries[0].previous == top else None",
        "return register",
    ),
    "elected upon the committed government": Bug(
        Proposer, "_elect", "pending[-1] if pending else committed", "committed"
    ),
    "an election goes on though the top has moved": Bug(
        Proposer, "sent", "state.log.top != self._top", "False"
    ),
    "an electorate of the old parliament only": Bug(
        Proposer, "_elect", "(committed, *pending)", "(committed,)"
    ),
    "an electorate of the new parliament only": Bug(
        Proposer, "_elect", "(committed, *pending)", "pending or (committed,)"
    ),
    "the candidate does not count itself": Bug(
        Proposer, "superseded", "self.ballot is not None", "False"
    ),
    "a government in the register entitles nobody to stand": Bug(
        Follower, "may_stand", "for government in state.pending()", "for government in []"
    ),
    "an election waits for the silence of the dead": Bug(
        Proposer,
        "_next_recipients",
        "reachable if reachable and not self.failures else self._unsent[:1]",
        "self._unsent",
    ),
    "nobody takes a change back": Bug(Proposer, "_elect", "not retractable:", "True:"),
    "a change that was proposed again is never taken back": Bug(
        Proposer,
        "_may_retract",
        "return possible_committers(government, register) <= self._electorate.keys()",
        "return register.ballot == government.ballot and government.leader == self.state.id",
    ),
    "anybody takes a change back": Bug(
        Proposer,
        "_may_retract",
        "possible_committers(government, register) <= self._electorate.keys()",
        "True",
    ),
    "a change is taken back though another has carried it on": Bug(
        Proposer,
        "_may_retract",
        "return possible_committers(government, register) <= self._electorate.keys()",
        "return government.leader in self._electorate",
    ),
}

PROMISES = {
    "a promise not checked": Bug(
        request_handlers, "_answer", "request.ballot < state.promised", "False"
    ),
    "a synchronize is not refused": Bug(
        request_handlers,
        "_answer",
        "request.ballot < state.promised",
        "request.ballot < state.promised and not isinstance(request, Synchronize)",
    ),
    "an accept from another top": Bug(request_handlers, "_answer", "top > request.top", "False"),
    "refused before the entries are taken in": Bug(
        request_handlers,
        "_answer",
        "if request.entries:",
        "if request.ballot < state.promised:\n"
        "        return Refused(state.promised, state.log.top, state.report())\n"
        "    if request.entries:",
    ),
    "nobody notes where a refusal stands": Bug(
        dissemination,
        "note_reply",
        "contact.top, contact.accepted = top, None",
        "contact.accepted = None",
    ),
    "another cookie is the same citizen": Bug(
        request_handlers,
        "_reason_to_deny",
        "request.to != state.id or request.cookie != state.cookie",
        "request.to != state.id",
    ),
    "requests of another cluster are obeyed": Bug(
        request_handlers, "_reason_to_deny", "request.republic != state.republic", "False"
    ),
    "exiles are not told": Bug(
        request_handlers, "receive", "return Exiled(government.position.government)", "pass"
    ),
}

SEATS = {
    "a citizen listed as acclimated has the state for ever": Bug(
        next_change, "_ready", "id not in view.loading", "True"
    ),
    "only an unlisted citizen may be stuck": Bug(
        Leader, "update_loading", "id in report.loading or", "False or"
    ),
    "a citizen that never loads keeps its seat": Bug(
        next_change, "_replace", "id in view.stuck", "False"
    ),
    "a citizen that never loads stays in the majority": Bug(
        next_change, "_relieve", "id in view.stuck", "False"
    ),
}

WRITING = {
    "W without the old majority": Bug(
        Leader, "_both_majorities", "[*self._peers, *(contact", "[*(contact"
    ),
    "W without the new majority": Bug(
        Leader,
        "_both_majorities",
        "*(contact for contact in joining if contact not in self._peers)",
        "",
    ),
    "b of W is not waited for": Bug(
        Leader, "_on_reply", "return False", "return contact.id != 'b'"
    ),
    "one of the majority is not waited for": Bug(
        Leader, "_on_reply", "isinstance(reply, Received)", "reply is None or True"
    ),
    "a read served by any pulse": Bug(
        Leader,
        "_complete",
        "self.reads[: round.reads], self.reads[round.reads :]",
        "self.reads, []",
    ),
    "a read confirmed as of the beginning of the log": Bug(
        Leader,
        "_complete",
        "state.resolve(ticket, state.log.top)",
        "state.resolve(ticket, next(iter(state.log)).position)",
    ),
    "a change is told when the leader has committed it": Bug(
        Leader,
        "lead",
        "tickets = self.emigrants.pop(id)",
        "tickets = [state.resolve(t, state.log.top) for t in self.emigrants.pop(id)][:0]",
    ),
    "stamps are made of two clocks": Bug(
        Leader,
        "_next_stamp",
        "max(0, state.now - self._stamped_at)",
        "max(0, state.now - self._stamp)",
    ),
    "a deposed leader stays": Bug(Leader, "deposed", "self.state.succession.collapse()", "pass"),
    "a role that has just begun is deposed": Bug(
        State,
        "commit_register",
        "if self.role is role:\n        role.deposed()",
        "self.role.deposed()",
    ),
    "vouched for without having written": Bug(
        State,
        "request",
        "own is not None and own == contact.accepted and own[1] == top:\n"
        "            written = own[0]",
        "contact.accepted is not None and contact.accepted[1] == top:\n"
        "            written = contact.accepted[0]",
    ),
    "a citizen that the leader cannot reach is seated at once": Bug(
        Leader,
        "_view",
        "(*(id for id, _ in report.silent), *state.unseatable)",
        "tuple(id for id, _ in report.silent)",
    ),
}

CITIZENS = {
    "a missing state is not reported": Bug(
        Census,
        "report",
        "least = top if stateful or not self._in_majority else minimum",
        "least = top",
    ),
    "a newcomer without the state holds the log back": Bug(
        Census, "report", "stateful or not self._in_majority", "stateful"
    ),
    "the minimum moves while a government is written": Bug(
        Leader, "_refresh_report", "self.round is None or not self.round.changes", "True"
    ),
    "a member of the majority that is reported dead does not delay trimming": Bug(
        Census, "_report", "in_majority or silence", "silence"
    ),
    "a citizen that answers still counts as dead": Bug(
        State, "heard_from", "id in self.dead", "False"
    ),
    "the minimum jumps past the unheard": Bug(
        Census, "_report", "least = min(least, self._assumed_position(contact, minimum))", "pass"
    ),
    "the children of a dead citizen get no log": Bug(
        Census,
        "retarget",
        "pending.extend(self.tree.constituency[contact.id])",
        "pass",
    ),
    "nobody is started anew": Bug(State, "since", ", self.log.base", ", None"),
    "the dead are moved up": Bug(
        next_change,
        "may_seat",
        "id in view.reached and id not in view.away and id not in view.emigrants",
        "id not in view.emigrants",
    ),
    "the leader hands over although a citizen is silent": Bug(
        next_change, "_hand_over", " and may_seat(view, id)", ""
    ),
    "the only voter hands over and loses its vote": Bug(
        next_change, "_hand_over", "len(government.minority) > 0", "True"
    ),
    "a leaving citizen is moved up": Bug(
        next_change, "may_seat", "and id not in view.emigrants", ""
    ),
    "a newcomer has been silent since the beginning": Bug(
        Census,
        "retarget",
        "contact.failing, contact.heard_at, contact.due = False, now, now",
        "contact.failing, contact.heard_at, contact.due = False, 0, now",
    ),
    "a pulse is never given again": Bug(
        Legislator, "outbox", "flight.last_at <= resend_before", "False"
    ),
    "the results of a pulse count twice": Bug(
        Legislator, "sent", "state.flights.pop(pulse.id, None)", "state.flights.get(pulse.id)"
    ),
    "one donor for ever": Bug(
        Legislator, "donor", "state.limits.timeout % len(donors)", "10**9 % len(donors)"
    ),
    "an even parliament lets a seat go": Bug(
        next_change, "_shrink", "if len(government.parliament) % 2", "if True"
    ),
    "a newcomer acts on governments before its arrival": Bug(
        State,
        "install",
        "self.active = self.arrived and listed",
        "self.active = self.id in government.citizens",
    ),
    "trimmed within the call that committed it": Bug(
        State,
        "trim",
        "self.minimum if self.minimum < self.top_before_call else self.top_before_call",
        "self.minimum",
    ),
    "an even floor": Bug(Leader, "_view", "limits.parliament_floor | 1", "limits.parliament_floor"),
    "random delays depend on the seed alone": Bug(
        State, "__init__", 'Random(f"{seed}/{id}")', "Random(seed)", early=True
    ),
    "a pulse counts as in flight for ever": Bug(
        State, "drop_flights", "contact.in_flight = None", "pass"
    ),
}

THROTTLES = {
    "a queue without a limit": Bug(
        Leader, "enqueue", "self.queued >= state.limits.queue_bytes", "False"
    ),
    "a queue that stays full when it is written": Bug(
        Leader, "_batch", "self.queued -= heft(body) + ENTRY_HEFT", "pass"
    ),
    "a log without a limit": Bug(
        Leader, "enqueue", "state.log.weight >= state.limits.log_bytes", "False"
    ),
    "an island that takes no proposal any more after a large one": Bug(
        Leader, "enqueue", " and len(state.log) > 1", ""
    ),
    "the limit of the log counts trimmed entries": Bug(
        Leader, "enqueue", "state.log.weight", "state.log.weight + 256 * state.log.top.entry"
    ),
}

BUGS: dict[str, Bug] = {**ELECTIONS, **PROMISES, **SEATS, **WRITING, **CITIZENS, **THROTTLES}
