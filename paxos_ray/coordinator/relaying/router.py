"""The engine relays pulses between citizens, and calls of clients to the leader.

Safety does not depend on it. It may die at any time, be slow, or run twice: each call that it makes
can safely be made again.
"""

from __future__ import annotations

import asyncio
import logging
import uuid
from collections import deque
from collections.abc import Iterable
from typing import Any

from paxos_ray.coordinator.relaying.citizen_calls import CitizenCalls
from paxos_ray.coordinator.relaying.discovery import Discovery, Solitude
from paxos_ray.coordinator.relaying.failure_detector import MORE_S, FailureDetector
from paxos_ray.coordinator.relaying.failure_handler import FailureHandler
from paxos_ray.coordinator.relaying.leader_queue import FULL_S, LeaderQueue, ResultSink
from paxos_ray.coordinator.relaying.lines import keep_line
from paxos_ray.coordinator.relaying.members import Member, stop
from paxos_ray.coordinator.relaying.quorum import PATIENCE_S, RESTART_S, Quorum, lack_of_room
from paxos_ray.coordinator.relaying.rounds import Round
from paxos_ray.coordinator.relaying.scheduling import ChangeCounter, Schedule
from paxos_ray.coordinator.relaying.state_transfer import transfer
from paxos_ray.core.government import Government
from paxos_ray.core.position import Position
from paxos_ray.core.replication_tree import ReplicationTree
from paxos_ray.machines import FIRST
from paxos_ray.wire.codec import VERSION, unseal
from paxos_ray.wire.fields import BASELINE_VERSION
from paxos_ray.wire.messages import TurnResult
from paxos_ray.wire.reports import Introduction
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import NO_SECRET, Credentials

log = logging.getLogger("paxos_ray")

BUSY_S = 0.05  # after a call of a client, more calls are expected for this time
LEADER_PAUSE_S = 0.008  # a commit is announced so late: the next write tells it, too
BRINGER_PAUSE_S = 0.06  # pause between pulses of citizens that replicate the log to others
FEW_RECIPIENTS = 5  # with more recipients the pause is longer,
MOST_PAUSES = 4  # at most by this factor
REFUSED_PAUSE_S = 0.02  # before the next call to a leader that has refused one
IDLE_ROUND_S = 0.002
ELSEWHERE_S = 0.01  # before looking whether another relay has carried a pulse
HEARTBEAT_S = 1.0  # between turns of a citizen that needs none
AGAIN_S = 3.0  # after this time without a result, a call is given to the leader again
CALL_LIMIT_S = 10.0  # for a client's call; a client that still waits calls again
JUST_S = 0.1  # a call that is newer does not fail yet: a majority may just have come back
LOADING_S = 0.02  # between turns of a citizen that lacks the application's state
REIGNS = 1_000  # how many governments are remembered
FINISH_S = 0.05  # between looks whether all rounds are over


class Router:
    """Relays pulses for one island, in the event loop in which it was made."""

    def __init__(
        self,
        island: str,
        settings: Settings,
        republic: str = "",
        credentials: Credentials = NO_SECRET,
        longest_s: float = float("inf"),
    ) -> None:
        """For `longest_s` see `AnswerTimes`."""
        self.island = island
        self.republic = republic  # the cluster id; "": any
        self.foreign: dict[str, tuple[Member, str]] = {}  # citizens with other cluster ids
        self.settings = settings
        self.credentials = credentials
        self.members: dict[str, Member] = {}
        self.government: Government | None = None
        # Number and leader of the latest governments.
        self.leader_history: deque[tuple[int, str]] = deque(maxlen=REIGNS)
        # Counts changes of the government and of the living citizens.
        self.changed = ChangeCounter()
        self.told = ChangeCounter()  # counts reports of a longer log
        self.owner = uuid.uuid4().hex[:12]
        self.known = 0  # number of the latest government
        self.level = FIRST  # a lower bound of the island's feature level
        self.queue = LeaderQueue(settings.limits.coordinator_bytes)
        self.times = Schedule(self._turn)
        self.spawn = self.times.spawn
        self.schedule = self.times.schedule
        self._herald: Member | None = None  # a former leader that has yet to tell its successor
        self._loop = asyncio.get_running_loop()
        self._ready = True  # whether the leader may be called
        self._recipients: dict[str, tuple[str, ...]] = {}  # expected recipients, by sender
        self._solitude = Solitude(settings.timeout_ms / 1000)
        self._quorum = Quorum(PATIENCE_S if settings.storage is None else RESTART_S)
        notices = self.failure_handler = FailureHandler(self)
        self.discovery = Discovery(island, credentials, self._met, self._missed)
        limit_s = settings.timeout_ms * 0.8 / 1000
        self.citizens = CitizenCalls(self.members, self.discovery, notices, limit_s, self.spawn)
        self._watch = FailureDetector(self.members, notices.suspect, notices.held, longest_s)
        self.spawn(self._watch.keep())

    # -- calls to the leader ------------------------------------------------------------------

    async def ask(self, kind: str, payload: Any) -> Any:
        """Give the leader a call, see `messages.Call`, and return its result. The call is given to
        each new leader until there is one. Raises `ValueError`, with the reason, if the leader
        refuses it. After a cancellation the outcome is unknown."""
        future: asyncio.Future[Any] = self._loop.create_future()
        self.submit(kind, payload, future)
        return await future

    def submit(self, kind: str, payload: Any, future: ResultSink) -> None:
        """The same, but the result or error is set in `future`. Raises `Overloaded`."""
        self.queue.add(kind, payload, future)
        leader = self.leader
        if leader is not None and self._ready and not leader.busy and leader.able:
            self._lead(leader)

    @property
    def leader(self) -> Member | None:
        """The leader of the latest known government, if it is known here."""
        return None if self.government is None else self.members.get(self.government.leader)

    @property
    def busy(self) -> bool:
        """Whether a client has called lately."""
        return self._loop.time() - self.queue.asked_at < BUSY_S

    def lost_leader(self) -> None:
        """The leader does not answer, or leads no more: hold all calls back for a moment."""
        if self._ready:
            self._ready = False
            self._loop.call_later(REFUSED_PAUSE_S, self._retry)
        self.queue.again()

    def _retry(self) -> None:
        self._ready = True
        self.kick()

    def kick(self) -> None:
        """Give the leader the waiting calls, if it is free."""
        leader = self.leader
        if leader is not None and leader.able and not leader.busy:
            if self._ready and self.queue.waits:
                self._lead(leader)

    # -- rounds -------------------------------------------------------------------------------

    def _lead(self, leader: Member) -> None:
        """Run a round of the leader with all waiting calls. More follow while calls are open."""
        if leader.busy:
            leader.again = True
            return
        calls = self.queue.take(leader.id, leader.citizen.version) if self._ready else None
        self._run(leader, calls)

    def _turn(self, member: Member) -> None:
        """Run the round of a citizen that is due."""
        if member.busy:
            # A round that began later says itself when the next one is due.
            member.again = member.again or not member.served
        elif member is self.leader:
            self._lead(member)
        else:
            self._run(member, None)

    def _run(self, member: Member, calls: bytes | None) -> None:
        """Run a round of a citizen with these calls."""
        settled, abstains = self.queue.settled, self._abstains
        member.busy, member.served, member.again = True, True, False

        def ended(answered: bool) -> None:
            if not answered:
                if member is self.leader:
                    self.lost_leader()
                self.schedule(member, REFUSED_PAUSE_S)
            elif abstains:
                self.schedule(member, ELSEWHERE_S if calls else BRINGER_PAUSE_S)
            self.release(member, self.queue.settled == settled)

        arguments: tuple[Any, ...] = (self.owner, self.known, calls, not abstains)
        if member.citizen.version >= VERSION:
            arguments += (self._version_for(member),)
        Round(self, member, ended).ask("turn", *arguments)

    def release(self, member: Member, fruitless: bool = False) -> None:
        """The round of a citizen has ended. If clients wait, the next one begins at once; a little
        later after a `fruitless` one."""
        member.busy = False
        if self.times.closed:
            return
        if member is not self.leader or not member.able:
            if member.again:
                self.schedule(member, 0.0)
            self.kick()
        elif self._ready and (self.queue.waits or self.queue.clients_wait):
            if fruitless:  # a change of government came first, or another relay has the pulse
                idle_s = ELSEWHERE_S if self._abstains else IDLE_ROUND_S
                self.schedule(member, idle_s, sooner=True)
            else:
                self._lead(member)
        elif member.again:
            self.schedule(member, 0.0)

    @property
    def _abstains(self) -> bool:
        """Whether all pulses are left to another relay, because this one does not know all citizens
        yet, see `Discovery`. When none is relayed for `timeout_ms`, there seems to be no other one.

        Pulses between citizens that it does know are left to it, too. The other relay may have
        launched the unknown citizen in place of one that only this relay still reaches, and that
        would otherwise keep its seat."""
        government = self.government
        unknown = government is not None and self.discovery.among(government.citizens)
        return unknown and not self._solitude.is_alone(self._loop.time())

    def _version_for(self, member: Member) -> int:
        """The highest version of messages that the expected recipients of a citizen's pulse
        know."""
        ids = self._recipients.get(member.id, ())
        version = VERSION if ids else BASELINE_VERSION
        for id in ids:
            other = self.members.get(id)
            version = min(version, BASELINE_VERSION if other is None else other.citizen.version)
        return version

    # -- citizens -----------------------------------------------------------------------------

    def introduced(self, member: Member, introduction: Introduction) -> None:
        """A citizen has introduced itself: open a line to it, unless that has begun."""
        known, member.introduction = member.introduction, introduction
        member.node = introduction.node
        if introduction.line is not None and (known is None or known.line is None):
            self.spawn(keep_line(member, introduction.line, self.failure_handler))

    def holders(self, since: Position) -> tuple[str, ...]:
        """The citizens that have entries after `since` and can be asked, the leader last."""
        government, members = self.government, self.members
        if government is None:
            return ()
        ordered = (*government.constituents, *reversed(government.parliament))
        able = [members[id] for id in ordered if id in members and members[id].able]
        return tuple(member.id for member in able if member.told and member.told > since)

    # -- answers of citizens ------------------------------------------------------------------

    def hear(self, member: Member, answer: TurnResult | bytes) -> TurnResult | None:
        """Process the answer of a citizen, which by Ray comes sealed. Returns it; None if the
        citizen belongs to another cluster id."""
        turn: TurnResult = unseal(answer) if isinstance(answer, bytes) else answer
        if turn.republic != self.republic and self.estranged(member, turn.republic):
            return None
        if member.told != turn.top:
            member.told = turn.top
            self.told.ring()
        if member.disk_full != turn.disk_full:
            member.disk_full = turn.disk_full
            self._mind_disks()
        if turn.results:
            if not self.queue.settle(turn.results, member.id):
                self.lost_leader()
            if self.queue.full:
                self._loop.call_later(FULL_S, self.kick)
        deposed = False
        if turn.government is not None and turn.number > self.known:
            led = member is self.leader
            self._install(turn.government)
            deposed = led and member is not self.leader
            self._herald = member if deposed else None
            if self._herald is None:
                self._retry()
            else:  # the new leader would refuse calls until it is told
                self.lost_leader()
        elif member is self._herald and turn.bundle is None:
            self._herald = None
            self._retry()
        if turn.donor is not None and not member.loading:
            self.spawn(transfer(self, member, turn.donor))
        has_pulse = turn.bundle is None and turn.wakeup_ms == 0 and self._must_send(member)
        self._solitude.saw(member.id, has_pulse, self._loop.time())
        if turn.bundle is not None:  # the last answer of this round says when the next one is due
            member.again = member.again or deposed
            return turn
        delay_s = LOADING_S if self.lacks_state(member) else HEARTBEAT_S
        if turn.wakeup_ms is not None:
            delay_s = min(delay_s, turn.wakeup_ms / 1000)
        if deposed:
            # Only its last pulse tells the others that they have a new leader.
            self.schedule(member, 0.0)
        elif turn.urgent:
            self.schedule(member, delay_s)
        elif member is self.leader:
            self.schedule(member, max(delay_s, LEADER_PAUSE_S) if self.busy else delay_s)
        else:
            self.schedule(member, max(delay_s, self._pause_s(member)))
        return turn

    def _mind_disks(self) -> None:
        """Hold writes back while they would cost the majority, see `lack_of_room`."""
        why = lack_of_room(self.government, self.members)
        if why != self.queue.held:
            log.warning("island %s: %s", self.island, why or "writes go on")
            self.queue.held = why

    def _must_send(self, member: Member) -> bool:
        """Whether the island stands still unless a relay takes this citizen's pulses."""
        leader, government = self.leader, self.government
        if leader is None or not leader.able:  # then others of the majority must run for election
            return government is not None and member.id in government.majority
        return member is leader

    def _pause_s(self, member: Member) -> float:
        """The pause before a citizen replicates new entries further, in seconds. It is longer with
        many recipients: a call costs the same for any number of entries, and no client waits."""
        if not self.busy:
            return 0.001
        recipients = len(self._recipients.get(member.id, ()))
        return BRINGER_PAUSE_S * min(MOST_PAUSES, max(1.0, recipients / FEW_RECIPIENTS))

    def has(self, member: Member) -> bool:
        """Whether the citizen is in the latest known government."""
        return self.government is not None and member.id in self.government.citizens

    def lacks_state(self, member: Member) -> bool:
        """Whether the citizen is in the government, but has not installed the state yet."""
        government = self.government
        lacks = government is not None and member.id not in government.acclimated
        return lacks and self.has(member)

    def _install(self, government: Government) -> None:
        """There is a newer government."""
        before, self.government = self.government, government
        self.known = government.number
        self.leader_history.append((government.number, government.leader))
        tree = ReplicationTree(government)
        self._recipients = {
            id: government.majority[1:] if id == government.leader else tree.constituency[id]
            for id in government.citizens
        }
        for id in government.citizens:
            member = self.members.get(id)
            if member is None:
                self.discovery.look_for(id)
            else:
                member.listed = True
                if member.due is None or self._has_to_do(id, government):
                    self.schedule(member, self._pause_s(member), sooner=True)
        if before is None or before.leader != government.leader:
            self.queue.again()
        self.failure_handler.tell_of(government)
        self.changed.ring()

    def _has_to_do(self, id: str, government: Government) -> bool:
        """Whether a citizen may have to react to a new government. Constituents that have the state
        and replicate to no others do not; most citizens of a large island are such."""
        ready = id in government.constituents and id in government.acclimated
        return not ready or bool(self._recipients.get(id))

    def _met(self, member: Member) -> None:
        """Add a citizen whose actor was found; before, only its id was known."""
        if self.members.setdefault(member.id, member) is member:
            member.listed = self.has(member)
            self.schedule(member, 0.001)
            self.changed.ring()
            self.kick()

    def returned(self, member: Member) -> None:
        """A new process was started for a citizen whose last one has ended."""
        self.members.pop(member.id, None)
        self._met(member)

    def _missed(self, id: str) -> None:
        """Ray has no actor of this citizen. If it leads, another one should: it is dead, or Ray has
        given up its node, and this process cannot call it."""
        if self.government is not None and id == self.government.leader:
            self.failure_handler.tell_candidates(id)

    def brought(self, ids: Iterable[str], top: Position | None) -> None:
        """These citizens have the log up to `top`, and replicate it further."""
        for id in ids:
            other = self.members.get(id)
            if other is None or top is None:
                continue
            if other.told is None or other.told < top:
                other.told = top
                self.told.ring()
                if self._recipients.get(other.id) and not other.busy:
                    self.schedule(other, self._pause_s(other), sooner=True)

    # -- housekeeping -------------------------------------------------------------------------

    def sweep(self) -> None:
        """Repeat calls that have had no result for long, and give up those that are too old. To be
        called every second or so."""
        now, unknown = self._loop.time(), self.discovery.unknown
        leader = self.leader
        if leader is None or not leader.able or now - leader.held_at > MORE_S:
            self.queue.again(AGAIN_S)
            self.queue.expire(CALL_LIMIT_S)
        if leader is None and self.government is not None:
            self.discovery.look_for(self.government.leader)
        lack = self._quorum.lack(self.government, self.members, now, unknown)
        if lack is not None:
            self.queue.expire(JUST_S, lack)
        self._mind_disks()
        self.kick()

    def close(self) -> None:
        """Stop relaying, when the rounds in progress are over: the citizens wait for their
        replies, and would take them for lost."""
        self._watch.close()
        self.discovery.close()
        self.times.close(self.members.values())
        self.spawn(self._finish())

    async def _finish(self) -> None:
        while any(member.busy for member in self.members.values()):
            for member in list(self.members.values()):
                member.expire(self._loop.time())
            await asyncio.sleep(FINISH_S)
        for member in self.members.values():
            member.stopped = True
            if member.citizen.line is not None:
                member.citizen.line.close()

    def estranged(self, member: Member, republic: str) -> bool:
        """Whether a citizen with the cluster id `republic` belongs to another island. If so, it is
        never called again."""
        if self.republic in ("", republic):
            return False
        log.warning("island %s: %s is of another republic", self.island, member.id)
        member.stopped = True
        self.forget(member)
        self.foreign[member.id] = member, republic
        return True

    async def stop(self, member: Member) -> None:
        """End the actor of a citizen, and forget the citizen."""
        await stop(member)
        self.forget(member)

    def forget(self, member: Member) -> None:
        """The citizen was stopped: cancel its turns."""
        self.times.cancel(member)
        member.give_up()
        self.members.pop(member.id, None)
        self.failure_handler.refused.pop(member.id, None)
