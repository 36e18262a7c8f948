"""A citizen: a Legislator and the replica that follows its log, as a plain synchronous Ray actor.

It calls no other process. Each method makes one or a few calls to the Legislator, and returns the
result. The actor is restarted only if the island is stored: a process that has forgotten its
promises must not vote.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

import ray

from paxos_ray.citizen.archiving import Archiving
from paxos_ray.citizen.clock import TimeoutClock
from paxos_ray.citizen.gc_tuning import tune_gc
from paxos_ray.citizen.large_values import KeepingValues
from paxos_ray.citizen.legacy_methods import Earlier
from paxos_ray.citizen.maintenance import Maintenance
from paxos_ray.citizen.pending_calls import GivenCalls, sealed
from paxos_ray.citizen.persistence import Storing
from paxos_ray.citizen.pulses import Pulses
from paxos_ray.citizen.recorder import RecordingLock
from paxos_ray.citizen.recovery import Retiring
from paxos_ray.citizen.snapshots.installer import SnapshotInstaller
from paxos_ray.citizen.snapshots.sender import SnapshotSender
from paxos_ray.citizen.snapshots.transfer import Copying
from paxos_ray.citizen.status import PROBES, Reporting
from paxos_ray.citizen.wall_clock import WallClock
from paxos_ray.citizen.watchdog import watchdog
from paxos_ray.core import Entry, Position, Pulse
from paxos_ray.core import government as core
from paxos_ray.core.messages import THROTTLED, Outcome, Receipt
from paxos_ray.machines import LEVEL, Replica, encode_pass, encode_raise, encode_runs
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.released_names import keep_names
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.serving.event_feed import WATCH_GROUP, EventFeed
from paxos_ray.serving.leader_reads import LeaderReads, ReplicaAccess
from paxos_ray.serving.log_tail import LogTail
from paxos_ray.serving.queries import QUERY_GROUP, ReplicaQueries
from paxos_ray.transport.ray_internals import own_address
from paxos_ray.wire import messages
from paxos_ray.wire.codec import (
    VERSION,
    seal,
    unseal,
    version_of,
    write_version,
)
from paxos_ray.wire.errors import WrongVersion
from paxos_ray.wire.fields import BASELINE_VERSION
from paxos_ray.wire.messages import Bundle, RelayedCall, TurnResult
from paxos_ray.wire.reports import (
    Identity,
    InitialState,
    LineAddress,
)
from paxos_ray.wire.settings import Settings, TargetSize
from paxos_ray.wire.signing import NO_SECRET, Credentials

log = logging.getLogger("paxos_ray")

_AT_ONCE_BYTES = 1 << 18  # of entries: applying so many bytes of small calls takes 0.1 s
_TICK_MS = 5  # while calls keep coming, timeouts are looked at only so often
_LOADING_MS = 24 * 3_600_000  # for large states; `Joining` notices citizens that make no progress


class Citizen(Reporting, Copying, Retiring, Storing, Archiving, KeepingValues, Earlier):
    """The methods of the actor, see `CitizenActor`. The island works by `turn`, `give`, `receive`
    and `settle`; the others are for installing snapshots, for readers, and for status."""

    def __init__(
        self,
        identity: Identity,
        settings: Settings,
        target: TargetSize,
        estate: InitialState | None = None,
        credentials: Credentials = NO_SECRET,
        version: int = VERSION,
    ) -> None:
        tune_gc()
        write_version(version if version > VERSION else None)  # in tests only
        self._credentials = credentials
        self._lock = RecordingLock()
        self._clock = TimeoutClock(self._lock)
        self._now = self._clock.now()  # as of the present call
        self._ticked = self._now - _TICK_MS
        self._identity = identity
        self._settings = settings
        self._target = target
        self._node = str(ray.get_runtime_context().get_node_id())
        self._door = own_address()
        self._line: LineAddress | None = None
        self._keeping = Maintenance(self._lock)
        limits = settings.limits
        self._chronicle = AppliedLog(
            Replica(), LogTail(limits.stream_bytes), EventFeed(limits.event_bytes), self._lock.flush
        )
        self._keeping.adopt(self._chronicle.replica)
        self._digesting = threading.Lock()
        self._snapshots = SnapshotSender(credentials, self._applied_since)
        self._loading = SnapshotInstaller(
            *(self._lock, credentials, self._upon, self._following, self._take_over),
            self._begin_copy,
        )
        self._pulses = Pulses(settings.timeout_ms)
        self._calls = GivenCalls()
        self._watchdog = watchdog()
        self._coordinated = False  # whether a coordinator has called
        self._paused_until = 0.0  # see `pause_writes`
        self._followed: Position | None = None  # the top of the log, if all of it was applied
        self._legislator = self._lock.legislator(
            settings.record,
            identity.id,
            identity.cookie,
            settings.storage is not None,
            parliament_size=settings.parliament_size,
            parliament_floor=settings.parliament_floor,
            ping=settings.ping_ms,
            timeout=settings.timeout_ms,
            acclimation=_LOADING_MS,
            batch_bytes=_AT_ONCE_BYTES,
            catch_up_bytes=_AT_ONCE_BYTES,
            queue_bytes=settings.limits.queue_bytes,
            log_bytes=settings.limits.log_bytes,
            seed=int.from_bytes(os.urandom(6), "big"),
        )
        self._wall_clock = WallClock(self._legislator, self._clock, identity.republic)
        state = ReplicaAccess(
            self._lock, lambda: self._chronicle.replica, self._stateful, limits.answer_bytes
        )
        self._answers = LeaderReads(state, self._calls.results)
        self._onlookers = ReplicaQueries(state, lambda: self._legislator.government)
        with self._lock:
            if self._open_disk():
                self._resume()
            elif identity.founder:
                self._found(estate)
                # There are no other citizens yet, and the first calls may need the level.
                raised = encode_raise(LEVEL, (identity.id,))
                self._legislator.enqueue(self._clock.now(), identity.republic, raised)
            else:
                self._legislator.join(self._clock.now(), identity.republic, identity.cookie)
            self._apply()
        file = None if self._disk is None else self._disk.file.path
        self._keep_values(file, settings.storage_sync)
        self._restoring = estate is not None and estate.restoring
        if estate is not None and not estate.restoring:
            self._store_inherited()
        self._settle()
        self._clock.begin()
        self._begin_archive()

    # -- rounds, see `coordinator.relaying.rounds`
    # ----------------------------------------------------

    def receive(
        self, request: bytes | None, answer: Callable[[bytes], None] | None = None
    ) -> bytes | None:
        """Process a request of another citizen, and return the reply. None, a lost request, gets
        None.

        If `answer` is given, it gets the reply earlier: before committed entries are applied, for
        which the sender need not wait."""
        if request is None:
            return None
        with self._lock:
            self._now, self._coordinated = self._clock.now(), True
            reply = self._legislator.receive(self._now, unseal(request))
            answered = seal(reply, version=version_of(request))
            if self._disk is None:
                if answer is not None:
                    self._lock.flush()  # the record must have the request before the reply leaves
                    answer(answered)
                self._apply()
                return answered
            self._disk.follow(self._legislator)
        self._settle()
        if answer is not None:
            answer(answered)
        with self._lock:
            self._apply()
        return answered

    def turn(
        self,
        owner: str,
        known: int,
        calls: bytes | None = None,
        carries: bool = True,
        version: int = BASELINE_VERSION,
    ) -> bytes:
        """Take these calls, and do what is due. Returns a `TurnResult`, with the next pulse if the
        caller `carries` it. Its requests are in this version of messages."""
        turn = self._take_calls(owner, known, calls, carries, version)
        if self._disk is not None:
            self._disk.write_soon()  # while the others write theirs
        return sealed(turn)

    def _take_calls(
        self,
        owner: str,
        known: int,
        calls: bytes | None = None,
        carries: bool = True,
        version: int = BASELINE_VERSION,
    ) -> TurnResult:
        def work() -> Bundle | None:
            self._input(owner, calls)
            if carries:
                return self._next(owner, version)
            self._apply()
            return None

        return self._conclude(owner, known, work)

    def sent(self, owner: str, key: str, known: int, replies: dict[str, bytes | None]) -> bytes:
        """Process the replies to a pulse that a `TurnResult` contained; lost ones are None. Returns
        a `TurnResult`."""
        return sealed(self._take_replies(owner, key, known, replies))

    def _take_replies(
        self, owner: str, key: str, known: int, replies: dict[str, bytes | None]
    ) -> TurnResult:
        def work() -> Bundle | None:
            legislator = self._legislator
            before = legislator.government
            pulse = self._pulses.pop(key)
            if pulse is not None:
                answers = {id: _reply(reply) for id, reply in replies.items()}
                legislator.sent(self._now, pulse, answers)
                self._apply()
            # A leader that has handed over tells its successor, which does not know it yet.
            handed = before is not legislator.government and self._handed_over(before)
            return self._next(owner) if handed or legislator.collapsed else None

        self._settle()  # this citizen is one of those that must accept its entries
        return self._conclude(owner, known, work)

    def unreachable(self, owner: str, known: int, ids: tuple[str, ...]) -> bytes:
        """Ray reports that these citizens are dead. Returns a `TurnResult`."""
        return sealed(self._take_deaths(owner, known, ids))

    def _take_deaths(self, owner: str, known: int, ids: tuple[str, ...]) -> TurnResult:
        def work() -> Bundle | None:
            for id in ids:
                self._legislator.unreachable(self._now, id)
                self._apply()
            return self._next(owner)

        return self._conclude(owner, known, work)

    def hand_over(self, id: str) -> None:
        """See `Legislator.hand_over`. The next `turn` makes the change."""
        with self._lock:
            self._now = self._clock.now()
            self._legislator.hand_over(self._now, id)
            self._apply()

    @ray.method(concurrency_group=PROBES)
    def pause_writes(self, seconds: float) -> None:
        """As leader, add nothing to the log for this time: the island is being shut down."""
        self._paused_until = time.monotonic() + seconds

    @property
    def _paused(self) -> bool:
        return self._paused_until > 0 and time.monotonic() < self._paused_until

    # -- for readers --------------------------------------------------------------------------

    def extract(self, since: Position, entries: int, size: int) -> bytes:
        """See `AppliedLog.extract`."""
        with self._lock:
            return self._chronicle.extract(since, entries, size)

    @ray.method(concurrency_group=WATCH_GROUP)
    def watch(self, who: str, wants: bytes, limit_s: float) -> bytes:
        """See `AppliedLog.watch`."""
        return self._chronicle.watch(who, wants, limit_s)

    @ray.method(concurrency_group=QUERY_GROUP)
    def look(self, request: bytes) -> bytes:
        """Answer queries from this citizen's state, see `ReplicaQueries.look`."""
        return self._onlookers.look(request)

    def answered(self) -> int:
        """How many such queries this citizen has answered."""
        return self._onlookers.answered

    # -- calls to the leader ------------------------------------------------------------------

    def _input(self, owner: str, calls: bytes | None) -> None:
        legislator = self._legislator
        if self._now - self._ticked >= (1 if calls is None else _TICK_MS):
            self._ticked = self._now
            self._tick()
        # why the log takes no more entries in this round
        full = "the island is being shut down" if self._paused else ""
        for call in () if calls is None else unseal(calls):
            if full and call.kind == messages.WRITE:
                self._calls.ended(owner, call.number, messages.FULL, full)
                continue
            receipt = self._ask(call)
            if receipt.why in THROTTLED:
                full = receipt.why
                self._calls.ended(owner, call.number, messages.FULL, full)
            elif receipt.ticket is not None:
                self._calls.accepted(owner, call, receipt.ticket, receipt.why)
                if legislator.top is not self._followed:  # an only voter commits at once
                    self._apply()
            else:
                leads = legislator.inspect().role == "writer"  # others would refuse it, too
                status = messages.REFUSED if leads else messages.RETRY
                self._calls.ended(owner, call.number, status, receipt.why or "")

    def _tick(self) -> None:
        """Do what is due."""
        legislator, self._coordinated = self._legislator, True
        legislator.tick(self._now)
        self._apply()
        self._snapshots.expire()
        self._save_in_time()
        replica = self._chronicle.replica
        if not self._paused and replica.needs_clock() and self._wall_clock.correct(self._now):
            self._apply()
        writes = self._leads and not self._paused
        if writes and self._keeping.is_due(replica, self._now):
            # an entry that only lets log time pass
            legislator.enqueue(self._now, self._identity.republic, encode_pass())
            self._apply()

    def _ask(self, call: RelayedCall) -> Receipt:
        legislator, republic, payload = self._legislator, self._identity.republic, call.payload
        match call.kind:
            case messages.WRITE:
                lasts = self._disk is not None or self._archiver is not None
                replica = self._chronicle.replica  # a restored one may name another Python
                if (lasts or replica.python) and replica.must_say_python:
                    legislator.enqueue(self._now, republic, encode_runs(PYTHON))
                    self._apply()
                if replica.needs_clock(payload) and self._wall_clock.correct(self._now):
                    self._apply()
                return legislator.enqueue(self._now, republic, payload)
            case messages.READ:
                return legislator.confirm(self._now)
            case messages.EMBARK:
                assert isinstance(payload, core.Citizen)
                return legislator.embark(self._now, republic, payload)
            case messages.EMIGRATE:
                assert isinstance(payload, str)
                return legislator.emigrate(self._now, payload)
        raise AssertionError(call)

    def _apply(self) -> None:
        """Apply what is committed, and answer the calls that are decided. Needed after every call
        to the Legislator that commits, because the next one may trim the log."""
        legislator = self._legislator
        outcomes: Sequence[Outcome] = legislator.outcomes()
        top = legislator.top
        if self._disk is not None:
            outcomes, top = self._counting(outcomes, top)
        if not outcomes and top is self._followed:
            return
        reads = self._calls.decided(outcomes)
        self._follow(top)
        if self._disk is not None:
            self._tell_stored()
        self._onlookers.applied()
        for owner, call in reads:
            self._calls.results[owner].append(self._answers.read(call, owner))

    def _follow(self, top: Position | None) -> None:
        """Apply the log up to `top`, unless this citizen waits for a snapshot."""
        replica = self._chronicle.replica
        if top is None or top <= replica.applied or not self._legislator.stateful:
            return
        entries = self._legislator.log.after(replica.applied)
        assert entries is not None, f"the log does not continue the state at {replica.applied}"
        for entry in entries:
            if entry.position > top:
                break
            replies = self._perform(entry)
            if replies is not None:
                self._calls.applied(entry.position, replies, replica.level)
        self._followed = top
        self._keeping.applied(self._now)

    def _perform(self, entry: Entry) -> bytes | None:
        """Apply an entry, and keep it for readers of the log. Returns the replies, if there are
        any."""
        replies, audit = self._chronicle.perform(entry)
        if self._record is not None:
            self._record.append(entry, self._chronicle.replica.failures.now)
        if audit:
            self._keeping.audit(self._chronicle.replica, entry.position)
        return replies

    # -- pulses and turns ---------------------------------------------------------------------

    def _next(self, owner: str, version: int = BASELINE_VERSION) -> Bundle | None:
        """The next pulse, for the coordinator `owner`."""
        pulse = self._legislator.outbox()
        self._apply()
        if pulse is None and self._leads:
            # All writes wait for it, and the Legislator would repeat it only much later.
            pulse = self._pulses.abandoned(owner, self._now)
        if pulse is None:
            return None
        self._pulses.keep(pulse.id, pulse, self._now, owner)
        return self._bundle(pulse.id, pulse, version)

    def _bundle(self, key: str, pulse: Pulse, version: int = BASELINE_VERSION) -> Bundle:
        requests = [(to, seal(request, False, version)) for to, request in pulse.envelopes]
        return Bundle(key, tuple(requests))

    def _turn(self, owner: str, known: int, bundle: Bundle | None) -> TurnResult:
        legislator = self._legislator
        government = legislator.government
        number = 0 if government is None else government.number
        results, news = self._calls.take(owner), government if number > known else None
        wakeup_ms = None if bundle is not None else self._wakeup_ms()
        urgent = legislator.collapsed or legislator.hurries
        donor = None if legislator.stateful or self._loading.busy else legislator.donor
        top, republic = legislator.top, self._identity.republic
        full = self._disk is not None and self._disk.full
        return TurnResult(
            results, number, news, wakeup_ms, urgent, donor, top, bundle, republic, full
        )

    def _wakeup_ms(self) -> int | None:
        wakeup = self._legislator.wakeup
        if wakeup is not None and wakeup <= self._now:  # after each write: to announce the commit
            return 0
        now = self._clock.now()
        writes = self._leads and not self._paused
        waits_ms = self._keeping.waits_ms(self._chronicle.replica, now) if writes else None
        wakeups = (None if wakeup is None else max(0, wakeup - now), waits_ms)
        return min((each for each in wakeups if each is not None), default=None)

    @property
    def _leads(self) -> bool:
        legislator = self._legislator
        return legislator.leader == self._identity.id and not legislator.collapsed

    def _handed_over(self, before: core.Government | None) -> bool:
        return before is not None and before.leader == self._identity.id != self._legislator.leader

    # -- state --------------------------------------------------------------------------------

    def _stateful(self) -> bool:
        return self._legislator.stateful

    def _listed(self, government: core.Government | None) -> bool:
        return government is not None and government.lists(self._identity.id, self._identity.cookie)


def _reply(sealed: bytes | None) -> Any:
    """The reply of another citizen. It counts as lost if this release cannot read it."""
    try:
        return unseal(sealed)
    except WrongVersion:
        return None


keep_names(__name__)
