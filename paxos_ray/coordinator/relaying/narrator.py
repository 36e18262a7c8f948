"""Turns the failures and government changes that a relay sees into events.

If the coordinator and its deputy both see a change, their events have the same ID.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any

import ray

from paxos_ray.coordinator.relaying.event_log import COORDINATOR_VIEW, EventLog
from paxos_ray.coordinator.relaying.leader_queue import LeaderQueue
from paxos_ray.core.government import Citizen, Government
from paxos_ray.wire.events import Severity, duration
from paxos_ray.wire.settings import Settings

NEWCOMER_S = 10.0
"""A citizen that becomes a voter this soon after joining does not cause a second event."""

CALM_S = 10.0
"""A government that has lasted this long has ended a series of elections."""


class PauseMeter:
    """Measures how long writes wait for a failover.

    `report` receives the longest wait of any write in `queue` between `begin` and `end`, in
    seconds, or None if no write waited. A write and its retries count as one.
    """

    def __init__(self, queue: LeaderQueue, report: Callable[[float | None], None]) -> None:
        self._queue = queue
        self._report = report
        self._clock = asyncio.get_running_loop().time
        self._ended_at = inf
        self._waiting_since = inf  # when the oldest write to fail since the last response arrived
        self._longest_s: float | None = None

    def begin(self) -> None:
        """Note that writes cannot be answered now."""
        self._queue.on_write_ended = self._on_write_ended
        self._ended_at = inf

    def end(self) -> None:
        """Note that writes can be answered again.

        The result is reported after the next response, or by `sweep`.
        """
        self._ended_at = min(self._ended_at, self._clock())

    def sweep(self) -> None:
        """Report a pause that has ended, if no write is left to wait for."""
        is_measuring = self._queue.on_write_ended is not None
        if is_measuring and self._ended_at < inf and not self._queue.has_writes:
            self._note_wait(self._ended_at)
            self._finish()

    def _on_write_ended(self, asked_at: float, is_answered: bool) -> None:
        self._waiting_since = min(self._waiting_since, asked_at)
        if is_answered:
            self._note_wait(self._clock())
            if self._ended_at < inf:
                self._finish()

    def _note_wait(self, until: float) -> None:
        if self._waiting_since <= self._ended_at:
            self._longest_s = max(self._longest_s or 0.0, until - self._waiting_since)
        self._waiting_since = inf

    def _finish(self) -> None:
        self._queue.on_write_ended = None
        # Defer the report so that client responses go out first.
        asyncio.get_running_loop().call_soon(self._report, self._longest_s)
        self._longest_s = None


@dataclass(slots=True)
class _Loss:
    """A citizen that is dead or silent."""

    since: float
    how: str  # how the loss was detected
    is_dead: bool
    role: str = ""  # its role when the loss was recorded; empty until then
    is_replaced: bool = False


class Narrator:
    """Records events about citizens, and about pauses of the writes in `queue`."""

    def __init__(self, events: EventLog, settings: Settings, queue: LeaderQueue) -> None:
        self.leaving: dict[str, str] = {}
        """Why citizens are about to leave, by ID."""
        self.handover: tuple[str, str] = "", ""
        """The citizen that the leader was asked to hand over to, and why."""
        self._events = events
        self._settings = settings
        self._clock = asyncio.get_running_loop().time
        self._government: Government | None = None
        self._losses: dict[str, _Loss] = {}  # kept until they respond, or are removed and replaced
        self._joined_at: dict[str, float] = {}
        self._elected_at: deque[float] = deque(maxlen=1_000)
        self._no_quorum_since: float | None = None
        self._has_lacked_quorum = False
        self._pauses = PauseMeter(queue, self._record_pause)
        self._is_pause_partial = False  # the pause started before this relay could measure it
        self._longest_pause_s = -inf  # the longest that was recorded since the latest loss

    def on_deputy_called(self) -> None:
        """Record that a client failed over to this relay, the deputy.

        Clients also fail over when the coordinator has no majority. In that case the coordinator
        records the events itself, so this relay's events count only if it finds a majority.
        """
        self._events.hold()
        text = "Clients got no response from the coordinator and failed over to its deputy."
        self._events.record("deputy", "warning", text)
        self._is_pause_partial = True
        self._pauses.begin()

    def on_silent(self, id: str, how: str) -> None:
        """Note that a citizen stopped responding. `how` describes how that was detected."""
        if id not in self._losses:
            self._losses[id] = _Loss(self._clock(), how, is_dead=False)
            self._on_loss(id)

    def on_death(self, id: str, how: str) -> None:
        """Note that a citizen is dead. `how` describes how that was detected."""
        loss = self._losses.setdefault(id, _Loss(self._clock(), how, is_dead=False))
        if not loss.is_dead:
            loss.is_dead, loss.how = True, how
            self._on_loss(id)

    def on_answer(self, id: str) -> None:
        """Note a response from a citizen that may have been considered lost."""
        loss, government = self._losses.get(id), self._government
        if loss is None or (loss.role and government and id not in government.citizens):
            return
        del self._losses[id]
        if loss.role and government is not None:
            text = f"Replica {id} is responding again after {duration(self._clock() - loss.since)}."
            self._record("returned", "info", text, government.citizens[id])
            self._check_voters(government)

    def on_government(self, government: Government) -> None:
        """Record how a new government differs from the previous one."""
        before, self._government = self._government, government
        for id, loss in list(self._losses.items()):
            if not loss.role:
                self._on_loss(id)
        if before is None:
            self._is_pause_partial |= not self._losses.keys().isdisjoint(government.majority)
        else:
            is_making_way = not self.leaving.keys().isdisjoint(before.majority)
            is_planned = is_making_way or self.handover[0] == government.leader
            if not is_planned and _has_same_members(before, government):
                self._elected_at.append(self._clock())
            if government.leader != before.leader:
                self._record_leader(before, government)
            self._record_departures(before, government)
            self._record_arrivals(before, government)
        self._check_voters(government)
        self._losses = {
            id: loss
            for id, loss in self._losses.items()
            if id in government.citizens or (loss.role and not loss.is_replaced)
        }

    def on_broken_link(self, address: str) -> None:
        """Record that other nodes can reach the node at this address, but this relay cannot."""
        relay, here = self._relay, ray.util.get_node_ip_address()
        title = f"The link between the nodes at {here} and {address} is broken."
        detail = f"The {relay} on {here} cannot reach {address}, although other voters can."
        text = f"{title} {detail}"
        self._events.record("link", "warning", text, title=title, detail=detail, address=address)

    @property
    def recent_elections(self) -> int:
        """The number of unplanned elections in the last minute, or 0 if they have stopped."""
        ages_s = [self._clock() - at for at in self._elected_at]
        return sum(age_s < 60.0 for age_s in ages_s) if ages_s and ages_s[-1] < CALM_S else 0

    def on_target(self) -> None:
        """Note a new target size. Citizens that join because of it are not replacements."""
        for loss in self._losses.values():
            loss.is_replaced = True

    def sweep(self) -> None:
        """Record a finished pause that left no write waiting. Call about once a second."""
        self._pauses.sweep()

    # -- internals ----------------------------------------------------------------------------

    @property
    def _relay(self) -> str:
        return "deputy" if self._events.is_deputy else "coordinator"

    @property
    def _view(self) -> str:
        """The subject of the events that only describe what this relay can reach."""
        return "" if self._events.is_deputy else COORDINATOR_VIEW

    def _on_loss(self, id: str) -> None:
        """Record a loss, if the citizen is known to belong to the island."""
        government, loss = self._government, self._losses[id]
        if government is None or id not in government.citizens:
            return
        role = _role(government, id)
        if loss.role == "leader" != role:
            role = "former leader"
        if not loss.role:
            loss.role = role
            self._longest_pause_s = -inf
        citizen = government.citizens[id]
        if loss.is_dead:
            text = f"The {role} {id}{_place(citizen)} died: {loss.how}."
            self._record("died", "warning", text, citizen, self._settings.launch, role=role)
        else:
            text = f"The {role} {id}{_place(citizen)} stopped responding: {loss.how}."
            self._record("silent", "warning", text, citizen, role=role)
        self._check_voters(government)

    def _check_voters(self, government: Government) -> None:
        """Record when the majority is lost or regained, and measure pauses."""
        voters = government.parliament
        missing = sum(id in self._losses for id in voters)
        has_quorum, since = 2 * missing < len(voters), self._no_quorum_since
        subject = self._view
        if not has_quorum and since is None:
            self._no_quorum_since, self._has_lacked_quorum = self._clock(), True
            title = "The only voter is not responding."
            detail = "Writes are blocked until it is back."
            text = f"{title} {detail}"
            if len(voters) > 1:
                title = "There is no majority."
                detail = "Writes are blocked until enough voters are back."
                text = (
                    f"There is no majority: {missing} of {len(voters)} voters are not responding. "
                    "Writes are blocked until enough of them are back."
                )
            self._events.record(
                "quorum_lost", "error", text, subject=subject, title=title, detail=detail
            )
        elif has_quorum and since is not None:
            self._no_quorum_since = None
            text = f"A majority of the voters is back after {duration(self._clock() - since)}."
            is_safe = self._events.rules_out_loss(len(voters))
            self._events.record(
                "quorum_regained", "info", text, subject=subject, nothing_lost=is_safe
            )
        if self._losses.keys().isdisjoint(government.majority):
            self._pauses.end()
        else:  # every member of the majority must accept each write
            self._pauses.begin()

    def _record_pause(self, pause_s: float | None) -> None:
        if not self._has_lacked_quorum:
            self._events.release()
        is_partial, self._is_pause_partial = self._is_pause_partial, False
        relay = self._relay
        if pause_s is None and is_partial:
            return
        # If only this relay has lost a voter, the others keep taking it back into the majority.
        # Each time causes a short pause, and these would crowd out all other events.
        if (pause_s or 0.0) <= self._longest_pause_s:
            return
        self._longest_pause_s = pause_s or 0.0
        if pause_s is None:
            clause, rest = f"No write was waiting at the {relay}", ""
        elif is_partial:
            clause = f"Writes paused for at least {duration(pause_s)}"
            rest = (
                f" (the longest wait at the {relay}, excluding the time clients took to reach it)"
            )
        else:
            clause = f"Writes paused for {duration(pause_s)}"
            rest = f" (the longest wait at the {relay})"
        text, title = f"{clause}{rest}.", f"{clause}."
        self._events.record("pause", "info", text, title=title, pause_s=pause_s, subject=self._view)

    def _record_leader(self, before: Government, government: Government) -> None:
        new, old = government.leader, before.leader
        if old in self._losses:
            kind, text = "elected", f"The voters elected {new} to replace {old} as leader."
        else:
            why = f", {self.handover[1]}" if self.handover[0] == new else ""
            kind, text = "handover", f"Replica {new} took over as leader from {old}{why}."
        self.handover = "", ""
        is_safe = kind == "elected" and self._events.rules_out_loss(len(before.parliament))
        citizen = government.citizens[new]
        self._record(kind, "info", text, citizen, government.number, nothing_lost=is_safe)

    def _record_departures(self, before: Government, government: Government) -> None:
        for id, citizen in before.citizens.items():
            if id in government.citizens:
                continue
            loss, why = self._losses.get(id), self.leaving.pop(id, "")
            self._joined_at.pop(id, None)
            if loss is None:
                text = f"Replica {id} left the island{why and ' ' + why}."
                self._record("left", "info", text, citizen, "")
            elif not loss.is_dead:
                text = f"Replica {id} was removed because it was not responding."
                self._record("removed", "warning", text, citizen, "")

    def _record_arrivals(self, before: Government, government: Government) -> None:
        now = self._clock()
        for id in government.acclimated:
            citizen = government.citizens[id]
            if id not in before.acclimated:
                self._joined_at[id] = now
                text = f"Replica {id}{_place(citizen)} copied the state and joined"
                lost = self._take_vacancy(government)
                if lost is None:
                    text += " the island."
                else:
                    text += f", replacing {lost}."
                self._record("joined", "info", text, citizen, "", replaces=lost)
            elif id in government.parliament and id not in before.parliament:
                if id not in self._joined_at or now - self._joined_at[id] > NEWCOMER_S:
                    text = f"Read replica {id} became a voter."
                    self._record("promoted", "info", text, citizen, government.number)

    def _take_vacancy(self, government: Government) -> str | None:
        """Return the lost citizen that a newcomer replaces, or None if none was given up on."""
        silent_since = self._clock() - 2 * self._settings.timeout_ms / 1000
        for id, loss in self._losses.items():
            is_given_up = loss.is_dead or id not in government.citizens or loss.since < silent_since
            if loss.role and is_given_up and not loss.is_replaced:
                loss.is_replaced = True
                return id
        return None

    def _record(
        self,
        kind: str,
        severity: Severity,
        text: str,
        citizen: Citizen,
        key: object = None,
        **fields: Any,
    ) -> None:
        """Record an event about a citizen, deduplicated by kind and `key`."""
        if key is not None:
            fields["id"] = f"{kind} {citizen.id} {key}".strip()
        fields["address"] = citizen.properties.get("address")
        id, node = citizen.id, citizen.properties.get("node")
        self._events.record(kind, severity, text, citizen=id, node_id=node, subject=id, **fields)


def _has_same_members(before: Government, after: Government) -> bool:
    """Return whether a change of government at most moved voters in and out of the majority."""
    before_seats = {*before.parliament}, before.constituents, before.acclimated
    return before_seats == ({*after.parliament}, after.constituents, after.acclimated)


def _role(government: Government, id: str) -> str:
    if id == government.leader:
        return "leader"
    return "voter" if id in government.parliament else "read replica"


def _place(citizen: Citizen) -> str:
    address = citizen.properties.get("address")
    return f" on {address}" if address else ""
