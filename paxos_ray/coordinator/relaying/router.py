"""The router relays pulses between citizens and forwards client calls to the leader.

It works in rounds. A round starts with a `turn` call to a citizen, which carries the queued calls
if the citizen is the leader. If the citizen responds with a pulse, the router delivers each
recipient's request with `receive` and returns the replies with `sent`. The final response contains
call results and says when the citizen needs its next turn.

Safety does not depend on the router. It may die at any time, be slow, or run twice, because every
call that it makes is safe to repeat.
"""

import asyncio
import uuid
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from paxos_ray.coordinator.relaying.broken_links import BrokenLinks
from paxos_ray.coordinator.relaying.citizen_calls import (
    MIN_ANNOUNCE_DELAY_S,
    CitizenCalls,
    PulseTimes,
)
from paxos_ray.coordinator.relaying.discovery import Discovery, SoleRelayDetector
from paxos_ray.coordinator.relaying.event_log import EventLog
from paxos_ray.coordinator.relaying.failure_detector import (
    LONG_WORK_GRACE_S,
    FailureDetector,
    send_probe,
)
from paxos_ray.coordinator.relaying.failure_handler import FailureHandler
from paxos_ray.coordinator.relaying.leader_queue import FULL_RETRY_DELAY_S, LeaderQueue, ResultSink
from paxos_ray.coordinator.relaying.lines import keep_line
from paxos_ray.coordinator.relaying.members import LOST, Member, stop
from paxos_ray.coordinator.relaying.narrator import Narrator
from paxos_ray.coordinator.relaying.quorum import GRACE_S, Quorum, lack_of_room
from paxos_ray.coordinator.relaying.scheduling import ChangeCounter, TurnScheduler
from paxos_ray.coordinator.relaying.state_transfer import StateTransfer
from paxos_ray.core.census import ReplicationTree
from paxos_ray.core.government import Government
from paxos_ray.core.position import Position
from paxos_ray.machines.level import FIRST
from paxos_ray.retry import spawn
from paxos_ray.system.logs import log
from paxos_ray.wire.codec import VERSION, seal, unseal
from paxos_ray.wire.events import sentence
from paxos_ray.wire.fields import BASELINE_VERSION, from_fields
from paxos_ray.wire.messages import READ, Bundle, ClientAnswer, Pace, TurnResult
from paxos_ray.wire.reports import Introduction
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import NO_SECRET, Credentials

REPLICATION_DELAY_S = 0.06  # between pulses from citizens that replicate the log to others
FEW_RECIPIENTS = 5  # with more recipients than this, the replication delay grows
MAX_DELAY_FACTOR = 4  # the most that the replication delay grows by
RETRY_DELAY_S = 0.02  # before retrying a citizen that rejected a call or did not respond
IDLE_ROUND_DELAY_S = 0.002  # after a leader round that completed no calls
OTHER_RELAY_DELAY_S = 0.01  # before checking whether another relay delivered a pulse
HEARTBEAT_INTERVAL_S = 1.0  # between turns for an idle citizen
LOADING_INTERVAL_S = 0.02  # between turns for a citizen without the application state
RESEND_AFTER_S = 3.0  # a call with no result after this long is resent to the leader
CALL_TIMEOUT_S = 10.0  # for client calls; a client that is still waiting retries
QUORUM_GRACE_S = 0.1  # younger calls do not fail yet, in case the majority just returned
CLOSE_POLL_INTERVAL_S = 0.05  # between checks that all rounds have finished
HISTORY_LENGTH = 1_000  # the number of governments whose leaders are remembered


class Router:
    """Relays pulses for one island, on the event loop that created it."""

    def __init__(
        self,
        island: str,
        settings: Settings,
        republic: str = "",
        credentials: Credentials = NO_SECRET,
        longest_s: float = float("inf"),
    ) -> None:
        """Create a router. See `AnswerTimes` for `longest_s`."""
        self.island = island
        self.republic = republic  # the cluster ID; "" matches any
        self.foreign: dict[str, tuple[Member, str]] = {}  # citizens with other cluster IDs
        self.settings = settings
        self.credentials = credentials
        self.members: dict[str, Member] = {}
        self.government: Government | None = None
        # The number and leader of each recent government.
        self.leader_history: deque[tuple[int, str]] = deque(maxlen=HISTORY_LENGTH)
        self.changed = ChangeCounter()  # counts changes to the government and the live citizens
        self.log_grew = ChangeCounter()  # counts reports of a longer log
        self.audit_needed = asyncio.Event()  # see `Replica.needs_audit`
        self.owner = uuid.uuid4().hex[:12]  # identifies this relay to citizens
        self.known = 0  # number of the latest government
        self.level = FIRST  # a lower bound on the island's feature level
        self.queue = LeaderQueue(settings.limits.coordinator_bytes)
        self.pulse_times = PulseTimes(settings.ping_ms / 1000)
        self.events = EventLog(island, settings, self.members)
        self.narrator = Narrator(self.events, settings, self.queue)
        self.scheduler = TurnScheduler(self._on_turn_due)
        self.schedule = self.scheduler.schedule
        self._outgoing_leader: Member | None = None  # it has yet to tell its successor
        self._loop = asyncio.get_running_loop()
        self.clock = self._loop.time
        self._ready = True  # whether the leader may be called
        self._recipients: dict[str, tuple[str, ...]] = {}  # expected recipients, by sender
        self._sole_relay = SoleRelayDetector(settings.timeout_ms / 1000)
        self._quorum = Quorum(island, settings)
        handler = self.failure_handler = FailureHandler(
            island,
            self.members,
            lambda: self.government,
            self.scheduler,
            self.changed,
            self.narrator,
            self._on_leader_lost,
            self._report_unreachable,
        )
        self.discovery = Discovery(island, credentials, self._on_found, self._on_missing)
        limit_s = settings.timeout_ms * 0.8 / 1000
        self.citizens = CitizenCalls(self.members, self.discovery, handler, limit_s)
        self._state_transfer = StateTransfer(
            self.owner,
            self.members,
            lambda: self.government,
            self.discovery,
            self.citizens,
            self.continue_round,
        )
        self._detector = FailureDetector(
            self.members,
            handler.suspect,
            handler.on_long_work,
            longest_s,
            self.citizens.patience,
            handler.on_disk_wait,
        )
        self.links = BrokenLinks(
            self.members,
            lambda: self.government,
            settings.ping_ms / 1000,
            self.narrator.on_broken_link,
        )
        spawn(self._detector.run())
        spawn(self.links.run())

    # -- calls to the leader ------------------------------------------------------------------

    async def ask(self, kind: str, payload: Any) -> Any:
        """Send a call to the leader and return its result. See `RelayedCall`.

        The call is resent to each new leader until it has a result. Raises `ValueError` with the
        reason if the leader rejects it. If the caller is cancelled, the outcome is unknown.
        """
        future: asyncio.Future[Any] = self._loop.create_future()
        self.submit(kind, payload, future)
        return await future

    async def confirm(self) -> ClientAnswer:
        """Wait until a majority has confirmed the leader, whose government is then known here."""
        answer: ClientAnswer = unseal(await self.ask(READ, seal([])))
        return answer

    def submit(self, kind: str, payload: Any, future: ResultSink) -> None:
        """Send a call to the leader like `ask`, but set the result or error on `future`.

        Raises `Overloaded` if the queue is full.
        """
        self.queue.add(kind, payload, future)
        leader = self.leader
        if leader is not None and self._ready and not leader.busy and leader.able:
            self._run_leader_round(leader)

    @property
    def leader(self) -> Member | None:
        """The leader of the latest known government, if this relay knows its actor."""
        return None if self.government is None else self.members.get(self.government.leader)

    @property
    def busy(self) -> bool:
        """Whether a client called recently."""
        return self._loop.time() - self.queue.asked_at < self.pulse_times.busy_s

    @property
    def may_be_cut_off(self) -> bool:
        """Whether a majority has been missing for a while, and the network may be the cause."""
        nodes = {member.node for member in self.members.values()}
        return len(nodes) > 1 and self._quorum.missing_s(self._loop.time()) >= GRACE_S

    @property
    def majority_s(self) -> float:
        """How long this relay has reached a majority without interruption."""
        return self._loop.time() - self._quorum.lacked_at

    def _on_leader_lost(self) -> None:
        """Briefly hold all calls, because the leader is unresponsive or no longer leads."""
        if self._ready:
            self._ready = False
            self._loop.call_later(RETRY_DELAY_S, self._resume_calls)
        self.queue.resend()

    def _resume_calls(self) -> None:
        self._ready = True
        self._dispatch()

    def _dispatch(self) -> None:
        """Send the queued calls to the leader if it is free."""
        leader = self.leader
        if leader is not None and leader.able and not leader.busy:
            if self._ready and self.queue.waits:
                self._run_leader_round(leader)

    # -- rounds -------------------------------------------------------------------------------

    def _run_leader_round(self, leader: Member) -> None:
        """Run a leader round with the queued calls. More rounds follow while calls are pending."""
        if leader.busy:
            leader.turn_pending = True
            return
        calls = None
        if self._ready:
            capacity_bytes = self.pulse_times.capacity_bytes
            calls = self.queue.take(leader.id, leader.citizen.version, capacity_bytes)
        if calls is not None:
            self.citizens.patience.expect(len(calls), self._loop.time())
        self._start_round(leader, calls)

    def _on_turn_due(self, member: Member) -> None:
        """Run a round for a citizen whose turn is due."""
        if member.busy:
            # A later round schedules its own successor.
            member.turn_pending = member.turn_pending or not member.turn_started
        elif member is self.leader:
            self._run_leader_round(member)
        else:
            self._start_round(member, None)

    def _start_round(self, member: Member, calls: bytes | None) -> None:
        """Run a round for a citizen with these calls."""
        settled, defers_pulses = self.queue.settled, self._defers_pulses(member)
        member.busy, member.turn_started, member.turn_pending = True, True, False

        def ended(answered: bool) -> None:
            if not answered:
                if member is self.leader:
                    self._on_leader_lost()
                self.schedule(member, RETRY_DELAY_S)
            elif defers_pulses:
                self.schedule(member, OTHER_RELAY_DELAY_S if calls else REPLICATION_DELAY_S)
            self._end_round(member, self.queue.settled == settled)

        arguments: tuple[Any, ...] = (self.owner, self.known, calls, not defers_pulses)
        if member.citizen.version >= VERSION:
            arguments += (self._version_for(member),)
        _Round(self, member, ended).call("turn", *arguments)

    async def run_round(self, member: Member, method: str, *arguments: Any) -> bool:
        """Run a round that starts by calling `method` on the citizen.

        The method receives `owner`, `known` and `arguments`. Returns whether the citizen responded.
        """
        ended: asyncio.Future[bool] = self._loop.create_future()
        _Round(self, member, ended.set_result).call(method, self.owner, self.known, *arguments)
        return await ended

    async def continue_round(self, member: Member, answer: TurnResult | bytes) -> bool:
        """Run the rest of a round, given its first response.

        Returns whether the citizen responded to all remaining calls.
        """
        ended: asyncio.Future[bool] = self._loop.create_future()
        _Round(self, member, ended.set_result).on_answer(answer)
        return await ended

    async def _report_unreachable(self, member: Member, ids: tuple[str, ...]) -> None:
        """Tell a citizen that these others are unreachable, even if it is in another round."""
        was_free, member.busy = not member.busy, True
        await self.run_round(member, "unreachable", ids)
        if was_free:
            self._end_round(member)

    def _end_round(self, member: Member, fruitless: bool = False) -> None:
        """Finish a citizen's round.

        If clients are waiting, the next round starts immediately, or after a short delay if
        `fruitless` says that this round completed no calls.
        """
        member.busy = False
        if self.scheduler.closed:
            return
        if member is not self.leader or not member.able:
            if member.turn_pending:
                self.schedule(member, 0.0)
            self._dispatch()
        elif self._ready and (self.queue.waits or self.queue.clients_wait):
            if fruitless:  # a change of government came first, or another relay has the pulse
                idle_s = OTHER_RELAY_DELAY_S if self._defers_pulses(member) else IDLE_ROUND_DELAY_S
                self.schedule(member, idle_s, sooner=True)
            else:
                self._run_leader_round(member)
        elif member.turn_pending:
            self.schedule(member, 0.0)

    def _defers_pulses(self, member: Member) -> bool:
        """Return whether this relay leaves a citizen's pulses to another relay.

        It leaves the leader's if it cannot reach the whole majority (see `BrokenLinks`), and all of
        them until it knows all citizens (see `Discovery`). In the latter case, it assumes that
        there is no other relay once no pulse has been relayed for `timeout_ms`.

        Even pulses between known citizens are left to the other relay. That relay may have launched
        the unknown citizen to replace one that only this relay can still reach, which would
        otherwise keep its seat.
        """
        if self.links.served and member is self.leader and self.links.defers_to_other_relay():
            return True
        government = self.government
        unknown = government is not None and self.discovery.has_unknown(government.citizens)
        return unknown and not self._sole_relay.is_alone(self._loop.time())

    def _version_for(self, member: Member) -> int:
        """Return the highest message version that all of a pulse's expected recipients support."""
        ids = self._recipients.get(member.id, ())
        version = VERSION if ids else BASELINE_VERSION
        for id in ids:
            other = self.members.get(id)
            version = min(version, BASELINE_VERSION if other is None else other.citizen.version)
        return version

    # -- citizens -----------------------------------------------------------------------------

    def on_introduced(self, member: Member, introduction: Introduction) -> None:
        """Store a citizen's introduction, and open a line to it if that has not started yet."""
        earlier, member.introduction = member.introduction, introduction
        member.node = introduction.node
        if introduction.line is not None and (earlier is None or earlier.line is None):
            spawn(keep_line(member, introduction.line, self.failure_handler))

    async def hand_over(self, leader: Member, successor: str) -> None:
        """Ask the leader to hand over, and give it the turn in which it does."""
        await self.citizens.attempt(leader, leader.citizen.hand_over.remote(successor))
        self.schedule(leader, 0.0)

    def holders(self, since: Position) -> tuple[str, ...]:
        """Return the reachable citizens with entries after `since`, with the leader last."""
        government, members = self.government, self.members
        if government is None:
            return ()
        ordered = (*government.constituents, *reversed(government.parliament))
        able = [members[id] for id in ordered if id in members and members[id].able]
        return tuple(member.id for member in able if member.top and member.top > since)

    # -- citizen responses --------------------------------------------------------------------

    def on_turn_result(self, member: Member, answer: TurnResult | bytes) -> TurnResult | None:
        """Process and return a citizen's response, unsealing it if it came through Ray.

        Returns None if the citizen has a different cluster ID.
        """
        turn: TurnResult = unseal(answer) if isinstance(answer, bytes) else answer
        if turn.republic != self.republic and self.reject_if_foreign(member, turn.republic):
            return None
        has_progressed = member.top != turn.top or bool(turn.results)
        if member.top != turn.top:
            member.top = turn.top
            self.log_grew.notify()
        if member.disk_full != turn.disk_full:
            member.disk_full = turn.disk_full
            self._check_disks()
        if turn.needs_audit:
            self.audit_needed.set()
        if turn.pace:
            member.pace = from_fields(Pace, turn.pace)
        if turn.results:
            if not self.queue.take_results(turn.results, member.id):
                self._on_leader_lost()
            if self.queue.full:
                self._loop.call_later(FULL_RETRY_DELAY_S, self._dispatch)
        deposed = False
        if turn.government is not None and turn.number > self.known:
            led = member is self.leader
            self._install(turn.government)
            deposed = led and member is not self.leader
            self._outgoing_leader = member if deposed else None
            if self._outgoing_leader is None:
                self._resume_calls()
            else:  # the new leader would reject calls until it learns that it leads
                self._on_leader_lost()
        elif member is self._outgoing_leader and turn.bundle is None:
            self._outgoing_leader = None
            self._resume_calls()
        if turn.donor is not None and not member.loading:
            spawn(self._state_transfer.run(member, turn.donor))
        has_pulse = turn.bundle is None and turn.wakeup_ms == 0 and self._must_send(member)
        self._sole_relay.observe(member.id, has_pulse, self._loop.time())
        if self.links.served and member is self.leader:
            self.links.on_leader_turn(member.id, has_pulse and not has_progressed)
        if turn.bundle is not None:  # this round's final response says when the next is due
            member.turn_pending = member.turn_pending or deposed
            return turn
        delay_s = LOADING_INTERVAL_S if self.lacks_state(member) else HEARTBEAT_INTERVAL_S
        if turn.wakeup_ms is not None:
            delay_s = min(delay_s, turn.wakeup_ms / 1000)
        if self.links.addresses and member is self.leader:  # it may have another relay's calls
            delay_s = min(delay_s, 2 * OTHER_RELAY_DELAY_S)
        if deposed:
            # Only its last pulse tells the others that they have a new leader.
            self.schedule(member, 0.0)
        elif turn.urgent:
            self.schedule(member, delay_s)
        elif member is self.leader:
            # Only a pulse that is due now can be an announcement. Timers must not wait that long.
            wait_s = MIN_ANNOUNCE_DELAY_S if delay_s else self.pulse_times.announce_delay_s
            self.schedule(member, max(delay_s, wait_s) if self.busy else delay_s)
        else:
            self.schedule(member, max(delay_s, self._replication_delay_s(member)))
        return turn

    def _check_disks(self) -> None:
        """Pause writes while too few voters have disk space. See `lack_of_room`."""
        why = lack_of_room(self.government, self.members)
        if why != self.queue.pause_reason:
            if why:
                title, text = "The disks are full.", f"The disks are full: {why}."
                self.events.record("disk", "error", text, title=title, detail=sentence(why))
            else:
                self.events.record("disk", "info", "Writes are no longer blocked by a full disk.")
            self.queue.pause_reason = why

    def _must_send(self, member: Member) -> bool:
        """Return whether the island stalls unless a relay takes this citizen's pulses."""
        leader, government = self.leader, self.government
        if leader is None or not leader.able:  # the rest of the majority must run for election
            return government is not None and member.id in government.majority
        return member is leader

    def _replication_delay_s(self, member: Member) -> float:
        """Return the delay before a citizen forwards new entries, in seconds.

        The delay grows with the number of recipients, because a call costs the same for any number
        of entries and no client is waiting.
        """
        if not self.busy:
            return 0.001
        recipients = len(self._recipients.get(member.id, ()))
        return REPLICATION_DELAY_S * min(MAX_DELAY_FACTOR, max(1.0, recipients / FEW_RECIPIENTS))

    def has(self, member: Member) -> bool:
        """Return whether the citizen is in the latest known government."""
        return self.government is not None and member.id in self.government.citizens

    def lacks_state(self, member: Member) -> bool:
        """Return whether the citizen is in the government but has not installed the state."""
        government = self.government
        lacks = government is not None and member.id not in government.acclimated
        return lacks and self.has(member)

    def _install(self, government: Government) -> None:
        """Adopt a newer government, and schedule the citizens that must react to it."""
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
                if member.due is None or self._must_react(id, government):
                    self.schedule(member, self._replication_delay_s(member), sooner=True)
        if before is None or before.leader != government.leader:
            self.queue.resend()
        if before is not None:
            self.links.on_government(government)
        self.failure_handler.on_government(government)
        self.narrator.on_government(government)
        self.changed.notify()

    def _must_react(self, id: str, government: Government) -> bool:
        """Return whether a citizen may need to react to a new government.

        Constituents that have the state and replicate to no others do not, which covers most
        citizens of a large island.
        """
        ready = id in government.constituents and id in government.acclimated
        return not ready or bool(self._recipients.get(id))

    def _on_found(self, member: Member, *, is_starting: bool = False) -> None:
        """Add a citizen, previously known only by ID, whose actor has been found."""
        if self.members.setdefault(member.id, member) is member:
            member.listed = self.has(member)
            if is_starting:
                spawn(self._report_first_answer(member))
            else:
                self.narrator.on_answer(member.id)
            self.schedule(member, 0.001)
            self.changed.notify()
            self._dispatch()

    def on_restarted(self, member: Member) -> None:
        """Replace the member for a citizen that restarted from its file in a new actor."""
        if (earlier := self.members.pop(member.id, None)) is not None:
            member.disk_full = earlier.disk_full  # until its first turn
        self._on_found(member, is_starting=True)

    def adopt(self, listed: Iterable[Member]) -> None:
        """Add the citizens among these actors that another relay has launched or restarted."""
        for member in listed:
            known = self.members.get(member.id)
            if known is None and member.id not in self.foreign:
                self._on_found(member)
            elif known is not None and known.dead and known.actor_id != member.actor_id:
                self.on_restarted(member)

    async def _report_first_answer(self, member: Member) -> None:
        """Record a citizen's return only once it responds, since startup can be slow or fail."""
        while not (member.dead or member.stopped or self.scheduler.closed):
            if not isinstance(await send_probe(member), Exception):
                self.failure_handler.unusable_files.pop(member.id, None)
                self.narrator.on_answer(member.id)
                return
            await asyncio.sleep(HEARTBEAT_INTERVAL_S)

    def _on_missing(self, id: str) -> None:
        """Handle a citizen that Ray has no actor for.

        If it is the leader, another citizen should take over. Either it is dead, or Ray has
        declared its node dead and this process cannot call it.
        """
        if self.government is not None and id == self.government.leader:
            self.failure_handler.notify_candidates(id)
        if id not in self.members:
            self.narrator.on_death(id, "Ray no longer knows about its process")

    def on_replicated(self, ids: Iterable[str], top: Position | None) -> None:
        """Note that these citizens have the log up to `top`, and schedule those that pass it on."""
        for id in ids:
            other = self.members.get(id)
            if other is None or top is None:
                continue
            if other.top is None or other.top < top:
                other.top = top
                self.log_grew.notify()
                if self._recipients.get(other.id) and not other.busy:
                    self.schedule(other, self._replication_delay_s(other), sooner=True)

    # -- housekeeping -------------------------------------------------------------------------

    def sweep(self) -> None:
        """Resend calls that have long had no result, and expire calls that are too old.

        Call about once a second.
        """
        now, unknown = self._loop.time(), self.discovery.unknown
        leader = self.leader
        if leader is None or not leader.able or now - leader.long_work_at > LONG_WORK_GRACE_S:
            stretch = self.citizens.patience.stretch
            self.queue.resend(RESEND_AFTER_S * stretch)
            self.queue.expire(CALL_TIMEOUT_S * stretch)
        if leader is None and self.government is not None:
            self.discovery.look_for(self.government.leader)
        no_quorum = self._quorum.check(self.government, self.members, now, unknown)
        if no_quorum is not None:
            self.queue.expire(QUORUM_GRACE_S, no_quorum)
        self._check_disks()
        self._dispatch()
        self.narrator.sweep()

    def close(self) -> None:
        """Stop relaying once the rounds in progress have finished.

        The citizens are waiting for replies and would otherwise consider them lost.
        """
        self._detector.close()
        self.links.close()
        self.events.close()
        self.discovery.close()
        self.scheduler.close(self.members.values())
        spawn(self._close_lines())

    async def _close_lines(self) -> None:
        while any(member.busy for member in self.members.values()):
            for member in list(self.members.values()):
                member.expire(self._loop.time())
            await asyncio.sleep(CLOSE_POLL_INTERVAL_S)
        for member in self.members.values():
            member.stopped = True
            if member.citizen.line is not None:
                member.citizen.line.close()

    def reject_if_foreign(self, member: Member, republic: str) -> bool:
        """Permanently stop calling a citizen if its cluster ID, `republic`, is another island's.

        Returns whether the citizen was rejected.
        """
        if self.republic in ("", republic):
            return False
        text = "island %s: %s predates a recovery or belongs to another island of the same name"
        log.info(text, self.island, member.id)
        member.stopped = True
        self.forget(member)
        self.foreign[member.id] = member, republic
        return True

    async def stop(self, member: Member) -> None:
        """Kill a citizen's actor and forget the citizen."""
        await stop(member)
        self.forget(member)

    def forget(self, member: Member) -> None:
        """Forget a citizen that was stopped, and cancel its turns and calls."""
        self.scheduler.cancel(member)
        member.give_up()
        self.members.pop(member.id, None)
        self.failure_handler.refused.pop(member.id, None)


class _Round:
    """One round for a citizen.

    The round finishes when the citizen has no more pulses or a call to it has no result. `ended` is
    then called with whether the citizen responded.
    """

    __slots__ = (
        "_ended",
        "_key",
        "_member",
        "_missing",
        "_replies",
        "_router",
        "_sent_at",
        "_size",
        "_top",
    )

    def __init__(self, router: Router, member: Member, ended: Callable[[bool], None]) -> None:
        self._router = router
        self._member = member
        self._ended = ended
        self._key = ""  # the current pulse's key
        self._top: Position | None = None
        self._replies: dict[str, bytes | None] = {}  # replies to the current pulse, by recipient
        self._missing = 0  # the number of outstanding replies
        self._sent_at = 0.0
        self._size = 0  # the current pulse's size, in bytes per recipient

    def call(self, method: str, *arguments: Any) -> None:
        """Call a citizen method that returns a `TurnResult`, and continue with the result."""
        self._router.citizens.send(self._member, method, arguments, self.on_answer)

    def on_answer(self, answer: Any) -> None:
        """Process the citizen's `TurnResult` (or `LOST`), and relay its pulse if there is one."""
        turn = None
        try:
            if answer is not LOST:
                turn = self._router.on_turn_result(self._member, answer)
            if turn is not None and turn.bundle is not None:
                self._relay(turn.bundle, turn.top, turn.urgent)
                return
        except Exception:
            log.exception("island %s: a round failed", self._router.island)
            turn = None
        self._ended(turn is not None)

    def _relay(self, bundle: Bundle, top: Position | None, is_urgent: bool) -> None:
        """Send each recipient its request."""
        envelopes = bundle.envelopes
        self._key, self._top = bundle.key, top
        self._replies = {}
        self._missing = len(envelopes)
        self._sent_at = self._router.clock()
        for id, request in envelopes:
            self._size = len(request)
            self._router.citizens.deliver(id, request, partial(self._on_reply, id), is_urgent)
        if not envelopes:
            self._return_replies()

    def _on_reply(self, id: str, reply: Any) -> None:
        self._replies[id] = None if reply is LOST else reply
        self._missing -= 1
        if not self._missing:
            self._return_replies()

    def _return_replies(self) -> None:
        """Send the replies to the citizen."""
        router = self._router
        self.call("sent", router.owner, self._key, router.known, self._replies)
        if self._member is router.leader and self._replies and all(self._replies.values()):
            router.pulse_times.note(router.clock() - self._sent_at, self._size)
        router.on_replicated(self._replies, self._top)
