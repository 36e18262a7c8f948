"""A citizen: a Legislator and the replica that follows its log.

`actor` wraps it in a Ray actor. A citizen is passive: a coordinator calls it and relays its
messages to other citizens. A write takes three calls:

1. The leader's `take_calls` enqueues the write and returns a pulse, with one request per recipient.
2. Each recipient's `receive` returns a reply.
3. The leader's `take_replies` commits and applies the write and returns its result.

Everything else is handled by the citizen's components, which share a `CitizenState`.
"""

import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from paxos_ray.citizen.catch_up import CATCHING_UP, CatchUp
from paxos_ray.citizen.clock import WallClock
from paxos_ray.citizen.event_copy import EventCopy
from paxos_ray.citizen.kept_level import offered_level
from paxos_ray.citizen.pace import PaceMeter
from paxos_ray.citizen.pending_calls import PendingCalls
from paxos_ray.citizen.persistence import Persistence
from paxos_ray.citizen.recovery import Recovery, start_as_founder
from paxos_ray.citizen.scrubber import Scrubber
from paxos_ray.citizen.snapshots.transfer import SnapshotTransfer
from paxos_ray.citizen.state import CitizenState
from paxos_ray.citizen.status import StatusReporter, watchdog
from paxos_ray.citizen.surroundings import Surroundings
from paxos_ray.citizen.value_service import FreedPacks, ValueService
from paxos_ray.core import Position, Pulse
from paxos_ray.core import government as core
from paxos_ray.core.messages import THROTTLED, Outcome, Receipt, Reply
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.operations import encode_pass, encode_raise, encode_runs, encode_stored
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.serving.reads import LeaderReads, ReplicaAccess, ReplicaQueries
from paxos_ray.storage.disk_waits import MeanTime
from paxos_ray.wire import messages
from paxos_ray.wire.codec import VERSION, seal, unseal, version_of, write_version
from paxos_ray.wire.errors import WrongVersion
from paxos_ray.wire.fields import BASELINE_VERSION
from paxos_ray.wire.messages import Bundle, CallResult, RelayedCall, TurnResult
from paxos_ray.wire.reports import Identity, InitialState, InstallProgress
from paxos_ray.wire.settings import Settings, TargetSize
from paxos_ray.wire.signing import NO_SECRET, Credentials

if TYPE_CHECKING:
    from paxos_ray.citizen.archiver import Archiver

ABANDONED_AFTER_MS = 20
"""A pulse with no replies after this long is also given to another coordinator that asks."""

_UNATTENDED_MS = 4_000  # a relay gives each citizen that it reaches a turn every second
_MAX_PULSES = 64  # maximum number of pulses awaiting replies
_ROWS_POLL_MS = 20  # interval between turns while entries wait for a checkpoint
_TICK_INTERVAL_MS = 5  # interval between timeout checks while calls keep arriving


class Citizen:
    """A single citizen. The founder of a recovered island starts from `initial`.

    In methods that return a `TurnResult`, `owner` identifies the calling coordinator, and `known`
    is the latest government number that the coordinator has seen.
    """

    def __init__(
        self,
        identity: Identity,
        settings: Settings,
        target: TargetSize,
        initial: InitialState | None = None,
        credentials: Credentials = NO_SECRET,
        version: int = VERSION,
        *,
        surroundings: Surroundings,
    ) -> None:
        write_version(version if version > VERSION else None)  # in tests only
        state = self.state = CitizenState(identity, settings, target, credentials, surroundings)
        self._lock, self._clock, self._legislator = state.lock, state.clock, state.legislator
        self._now = self._clock.now()  # the time of the current call
        self._ticked_at = self._now - _TICK_INTERVAL_MS
        self._paused_until = 0.0  # see `pause_writes`
        self.is_passive = False
        """Whether the citizen appends entries only in response to calls. Its clock may be
        stopped.
        """
        self._applied_top: Position | None = None  # the top of the log, if fully applied
        self._pulses = PendingPulses(lambda: state.legislator.timeout_ms)
        self._calls = PendingCalls()
        self._wall_clock = WallClock(self._legislator, self._clock, identity.republic)
        access = ReplicaAccess(
            self._lock,
            lambda: state.applied_log.replica,
            lambda: state.legislator.stateful and not state.has_ended,
            settings.limits.answer_bytes,
        )
        self._leader_reads = LeaderReads(access, self._calls.results)
        self.replica_queries = ReplicaQueries(access, lambda: state.legislator.government)
        self.persistence: Persistence | None = None
        self.archiver: Archiver | None = None
        self.scrubber: Scrubber | None = None
        self._freed_packs: FreedPacks | None = None
        try:
            self._open(initial)
        except BaseException:
            if surroundings.is_guest:  # the embedding program may retry
                self.close()
            raise

    def _open(self, initial: InitialState | None) -> None:
        """Open the files and create the remaining components."""
        state = self.state
        watchdog()  # start it before the stored log is replayed
        if state.surroundings.is_guest and state.state_file is not None:
            # Start the thread now for the final checkpoint, because Python cannot start threads
            # during exit.
            state.state_file.start()
        with self._lock:
            storage = state.settings.storage
            self.persistence = None if storage is None else Persistence(state, storage)
            self._disk = None if self.persistence is None else self.persistence.disk
            self._start(initial)
        self.snapshots = SnapshotTransfer(state, self.persistence, self._adopt)
        disk = self._disk
        file = None if disk is None else disk.file.path
        self.catch_up = None if disk is None else CatchUp(state, disk.kept_log, self.receive)
        self.large_values = ValueService(state, file)
        self.recovery = Recovery(state, self.persistence, initial)
        self.flush()
        self._clock.start()
        if state.settings.archive is not None:
            from paxos_ray.citizen.archive_duty import start_archiver

            self.archiver = start_archiver(state.settings.archive, state, self.large_values)
            state.on_failure.append(self.archiver.give_up)
        self._freed_packs = FreedPacks(state, self.large_values.store, self._needs_state_before)
        self.pace = PaceMeter(
            self._lock,
            MeanTime() if disk is None else disk.syncs,
            MeanTime() if state.state_file is None else state.state_file.reads,
        )
        event_copy = EventCopy(file)
        if self.persistence is not None:
            self.scrubber = Scrubber(
                state, self.persistence, self.archiver, self.large_values, event_copy
            )
        self.status = StatusReporter(
            state,
            self.replica_queries,
            self._leader_reads,
            self.persistence,
            self.archiver,
            self._catch_up_progress,
            self.pace,
            event_copy,
            self.scrubber,
        )

    def _start(self, initial: InitialState | None) -> None:
        """Start the Legislator from this citizen's file, as a founder, or as a new member."""
        identity = self.state.identity
        if self.persistence is not None and self.persistence.is_restart:
            self.persistence.resume()
        elif identity.founder:
            try:
                start_as_founder(self.state, initial)
            except Exception:
                if self.persistence is not None:
                    self.persistence.delete()  # much of a state may already have been copied
                raise
            # There are no other citizens yet, and the first calls may need the level.
            raise_level = encode_raise(offered_level(self.state), (identity.id,))
            self._legislator.enqueue(self._clock.now(), identity.republic, raise_level)
        else:
            self._legislator.join(self._clock.now(), identity.republic, identity.cookie)
        self._apply()

    # -- rounds (see `coordinator.relaying.router`) -------------------------------------------

    def take_calls(
        self,
        owner: str,
        known: int,
        calls: bytes | None = None,
        relays: bool = True,
        version: int = BASELINE_VERSION,
    ) -> TurnResult:
        """Enqueue sealed calls and check for timeouts.

        If `relays` is true, the result includes the next pulse, whose requests use message version
        `version`.
        """

        def work() -> Bundle | None:
            self._input(owner, calls)
            if relays:
                return self._next_pulse(owner, version)
            self._apply()
            return None

        return self._run_turn(owner, known, work)

    def read_alone(self, owner: str, call: RelayedCall) -> CallResult | None:
        """Serve a linearizable read without a round, or return None if it needs `take_calls`.

        This is safe only for an island's sole citizen, and only after a round has committed
        whatever a crash left in its log. No other state can then be newer.
        """
        with self._lock:
            has_quota = self.state.applied_log.replica.quota.limit is not None  # turns check it
            if self._legislator.top is not self._applied_top or self.is_passive or has_quota:
                return None
            return self._leader_reads.read(call, owner)

    def receive(
        self, request: bytes | None, respond: Callable[[bytes], None] | None = None
    ) -> bytes | None:
        """Handle a request from another citizen and return the reply.

        Returns None if `request` is None, which represents a lost request.

        If given, `respond` is called with the reply before committed entries are applied, since the
        sender does not need to wait for them.
        """
        if request is None:
            return None
        with self._lock:
            self._now, self.state.has_coordinator = self._clock.now(), True
            unsealed = unseal(request)
            if self.catch_up is not None and self.catch_up.withholds(unsealed):
                reply: Reply = CATCHING_UP
            else:
                reply = self._legislator.receive(self._now, unsealed)
            sealed = seal(reply, version=version_of(request))
            if self._disk is None:
                if respond is not None:
                    self._lock.flush()  # record the request before sending the reply
                    respond(sealed)
                self._apply()
                return sealed
            self._disk.follow(self._legislator)
        self.flush()
        if respond is not None:
            respond(sealed)
        with self._lock:
            self._apply()
        return sealed

    def take_replies(
        self, owner: str, key: str, known: int, replies: dict[str, bytes | None]
    ) -> TurnResult:
        """Handle the replies to pulse `key`, keyed by recipient. Lost replies are None."""

        def work() -> Bundle | None:
            legislator = self._legislator
            before = legislator.government
            pulse = self._pulses.pop(key)
            if pulse is not None:
                unsealed = {id: _unseal_reply(reply) for id, reply in replies.items()}
                if self.catch_up is not None and any(
                    map(self.catch_up.withholds, unsealed.values())
                ):
                    unsealed = {}
                legislator.sent(self._now, pulse, unsealed)
                self._apply()
            # After a handover, the old leader notifies its successor, which does not know yet.
            handed_over = before is not legislator.government and self._handed_over(before)
            return self._next_pulse(owner) if handed_over or legislator.collapsed else None

        self.flush()  # this citizen must also accept its own entries
        return self._run_turn(owner, known, work)

    def take_deaths(self, owner: str, known: int, ids: tuple[str, ...]) -> TurnResult:
        """Process a coordinator's report that these citizens are dead or unreachable."""

        def work() -> Bundle | None:
            for id in ids:
                self._legislator.unreachable(self._now, id)
                self._apply()
            return self._next_pulse(owner)

        return self._run_turn(owner, known, work)

    def flush(self) -> None:
        """Wait until everything that replies depend on is on disk.

        The caller must not hold the lock.
        """
        if self._disk is not None and not self._disk.may_reply:
            self._disk.flush()

    def complete_archive(self) -> Position | None:
        """Archive all committed entries and return the last position.

        Returns None if there is no archive, and raises `StorageError` on failure. The caller must
        not hold the lock.
        """
        if self.archiver is None:
            return None
        if self._disk is not None and not self.state.has_coordinator:
            # Before its first turn, a stored founder has not applied its own government.
            self._disk.flush()
            with self._lock:
                self._now = self._clock.now()
                self._apply()
        return self.archiver.finish()

    def _run_turn(self, owner: str, known: int, work: Callable[[], Bundle | None]) -> TurnResult:
        """Call `work` with the lock held and return a result containing its pulse.

        A stored citizen first waits until everything that the result depends on is on disk.
        """
        disk = self._disk
        with self._lock:
            self._now = self._clock.now()
            bundle = work()
            if disk is None or disk.may_send:
                return self._turn_result(owner, known, bundle)
        disk.flush()
        with self._lock:
            self._apply()
            return self._turn_result(owner, known, bundle)

    # -- calls to the leader ------------------------------------------------------------------

    def _input(self, owner: str, calls: bytes | None) -> None:
        """Check for timeouts and submit sealed calls to the Legislator."""
        legislator = self._legislator
        interval_ms = 1 if calls is None else _TICK_INTERVAL_MS
        if self._now - self._ticked_at >= interval_ms or self.is_passive:
            if self._now - self._ticked_at > _UNATTENDED_MS and self.state.has_coordinator:
                self.state.unattended = self._ticked_at, self._now
            self._ticked_at = self._now
            self._tick()
        self._watch_quota()
        # The reason the log accepts no more entries in this round, if any.
        why_full = "the island is being shut down" if self._paused else ""
        for call in () if calls is None else unseal(calls):
            if why_full and call.kind == messages.WRITE:
                self._calls.add_result(owner, call.number, messages.FULL, why_full)
                continue
            receipt = self._submit(call)
            if receipt.why in THROTTLED:
                why_full = receipt.why
                self._calls.add_result(owner, call.number, messages.FULL, why_full)
            elif receipt.ticket is not None:
                self._calls.on_accepted(owner, call, receipt.ticket, receipt.why)
                if legislator.top is not self._applied_top:  # a sole voter commits immediately
                    self._apply()
            else:
                leads = legislator.inspect().role == "writer"  # others would reject it too
                status = messages.REFUSED if leads else messages.RETRY
                self._calls.add_result(owner, call.number, status, receipt.why or "")

    def _tick(self) -> None:
        """Run the periodic work: timeouts, checkpoints, and entries that advance the clocks."""
        state, legislator = self.state, self._legislator
        state.has_coordinator = True
        legislator.tick(self._now)
        self._apply()
        self.snapshots.sender.expire()
        if self.persistence is not None:
            # The disk catches up only after the last entry, and a full log accepts no new ones.
            self.persistence.report_stored(self._now)
            self.persistence.checkpoint_if_due()
        if self.scrubber is not None and not self.is_passive:
            self.scrubber.start_if_pending()
        replica = state.applied_log.replica
        needs_clock = not self._is_quiescent and replica.needs_clock()
        if needs_clock and self._wall_clock.correct(self._now, replica.level):
            self._apply()
        writes = self._leads and not self._is_quiescent
        if writes and replica.python and replica.must_say_python:
            # Timers run user code even if no client writes.
            legislator.enqueue(self._now, state.identity.republic, encode_runs(PYTHON))
            self._apply()
        if writes and state.maintenance.is_due(replica, self._now):
            # A no-op entry advances log time so that timers fire and leases expire.
            legislator.enqueue(self._now, state.identity.republic, encode_pass())
            self._apply()

    def _watch_quota(self) -> None:
        """If leading, measure the state and append an entry when it fills up or frees up."""
        state, watch = self.state, self.state.maintenance.quota_watch
        if not self._leads or self._is_quiescent:
            watch.stop()
        elif (verdict := watch.poll(state.applied_log.replica)) is not None:
            self._legislator.enqueue(self._now, state.identity.republic, verdict)
            self._apply()

    def _submit(self, call: RelayedCall) -> Receipt:
        """Submit one call to the Legislator."""
        state, legislator, payload = self.state, self._legislator, call.payload
        republic = state.identity.republic
        match call.kind:
            case messages.WRITE:
                is_durable = self._disk is not None or self.archiver is not None
                replica = state.applied_log.replica  # if restored, it may name another Python
                if (is_durable or replica.python) and replica.must_say_python:
                    legislator.enqueue(self._now, republic, encode_runs(PYTHON))
                    self._apply()
                if replica.must_say_stored(self._disk is not None):
                    legislator.enqueue(self._now, republic, encode_stored(self._disk is not None))
                    self._apply()
                needs_clock = replica.needs_clock(payload)
                if needs_clock and self._wall_clock.correct(self._now, replica.level):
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

    # -- applying the log ---------------------------------------------------------------------

    def _apply(self) -> None:
        """Apply committed entries and respond to decided calls.

        Call this after every Legislator call that commits, because the next one may trim the log.
        """
        legislator, persistence = self._legislator, self.persistence
        outcomes: Sequence[Outcome] = legislator.outcomes()
        top = legislator.top
        if persistence is not None:
            outcomes, top = persistence.durable_part(outcomes, top)
        if not outcomes and top is self._applied_top:
            return
        reads = self._calls.on_decided(outcomes)
        began_s = 0.0 if persistence is None else time.thread_time()
        self._apply_up_to(top)
        if persistence is not None:
            persistence.report_stored(self._now)
            persistence.rows_if_due(time.thread_time() - began_s)
        self.replica_queries.applied()
        for owner, call in reads:
            self._calls.results[owner].append(self._leader_reads.read(call, owner))

    def _apply_up_to(self, top: Position | None) -> None:
        """Apply the log up to `top`, unless this citizen is waiting for a snapshot."""
        applied_log, maintenance = self.state.applied_log, self.state.maintenance
        replica = applied_log.replica
        if top is None or top <= replica.applied or not self._legislator.stateful:
            return
        entries = self._legislator.log.after(replica.applied)
        assert entries is not None, f"the log does not continue the state at {replica.applied}"
        for entry in entries:
            if entry.position > top:
                break
            replies, is_audit = applied_log.apply(entry)
            if self.persistence is not None:
                self.persistence.record.append(entry, replica.failures.now)
            if is_audit:
                maintenance.audit(replica, entry.position)
            if replies is not None:
                self._calls.on_applied(entry.position, replies, replica.level)
        self._applied_top = top
        maintenance.applied(self._now)
        if self._freed_packs is not None and not self.is_passive:
            self._freed_packs.start_if_due()

    # -- turn results -------------------------------------------------------------------------

    def _next_pulse(self, owner: str, version: int = BASELINE_VERSION) -> Bundle | None:
        """Return the next pulse for coordinator `owner`."""
        pulse = self._legislator.outbox()
        self._apply()
        if pulse is None and self._leads:
            # An abandoned pulse blocks all writes, and the Legislator would not resend it until
            # much later.
            pulse = self._pulses.abandoned(owner, self._now)
        if pulse is None:
            return None
        self._pulses.add(pulse.id, pulse, self._now, owner)
        return bundle_of(pulse.id, pulse, version)

    def _turn_result(self, owner: str, known: int, bundle: Bundle | None) -> TurnResult:
        legislator = self._legislator
        government = legislator.government
        number = 0 if government is None else government.number
        results, news = self._calls.take_results(owner), government if number > known else None
        wakeup_ms = None if bundle is not None else self._wakeup_ms()
        urgent = legislator.collapsed or legislator.hurries
        donor = None if legislator.stateful or self.snapshots.installer.busy else legislator.donor
        top, republic = legislator.top, self.state.identity.republic
        disk_full = self._disk is not None and self._disk.full
        pace = tuple(self.pace.take(legislator)) if self.pace.is_due else ()
        alarms = disk_full, self.state.applied_log.replica.needs_audit
        return TurnResult(
            results, number, news, wakeup_ms, urgent, donor, top, bundle, republic, *alarms, pace
        )

    def _wakeup_ms(self) -> int | None:
        """Return the time until this citizen needs its next turn, or None if it needs none."""
        wakeup = self._legislator.wakeup
        if wakeup is not None and wakeup <= self._now:  # to announce the commit after each write
            return 0
        state, now = self.state, self._clock.now()
        writes = self._leads and not self._is_quiescent
        expiry_ms = state.maintenance.waits_ms(state.applied_log.replica, now) if writes else None
        measure_ms = state.maintenance.quota_watch.waits_ms()
        waits_for_rows = self.persistence is not None and self.persistence.waits_for_rows
        rows_ms = _ROWS_POLL_MS if waits_for_rows else None
        wakeup_ms = None if wakeup is None else max(0, wakeup - now)
        delays_ms = (wakeup_ms, expiry_ms, measure_ms, rows_ms)
        return min((delay_ms for delay_ms in delays_ms if delay_ms is not None), default=None)

    @property
    def _leads(self) -> bool:
        legislator = self._legislator
        return legislator.leader == self.state.identity.id and not legislator.collapsed

    @property
    def _paused(self) -> bool:
        return self._paused_until > 0 and time.monotonic() < self._paused_until

    @property
    def _is_quiescent(self) -> bool:
        """Whether the citizen must not append entries on its own initiative."""
        return self.is_passive or self._paused

    def _handed_over(self, before: core.Government | None) -> bool:
        own_id = self.state.identity.id
        return before is not None and before.leader == own_id != self._legislator.leader

    # -- other requests -----------------------------------------------------------------------

    def probe(self) -> int:
        """Return how many milliseconds the current operation has held the lock.

        If the citizen is waiting for its disk, returns that wait as a negative number instead,
        because all releases expect a single number.
        """
        disk_ms = int(1000 * self.pace.disk.overdue_s)
        if not disk_ms:
            return self._clock.busy_ms()
        self._clock.exclude(disk_ms)  # the citizen could not receive messages meanwhile
        return -disk_ms

    def read_log(self, since: Position, max_entries: int, max_bytes: int) -> bytes:
        """Return the applied entries after `since` as a sealed `LogExtract` for a log stream."""
        with self._lock:
            return self.state.applied_log.extract(since, max_entries, max_bytes)

    def await_events(self, client: str, requests: bytes, limit_s: float) -> bytes:
        """Long-poll for events matching a client's sealed `EventRequest`s, without the lock."""
        return self.state.applied_log.watch(client, requests, limit_s)

    def hand_over(self, id: str) -> None:
        """Hand leadership over to citizen `id`. The change happens on the next turn."""
        with self._lock:
            self._now = self._clock.now()
            self._legislator.hand_over(self._now, id)
            self._apply()

    def pause_writes(self, seconds: float) -> None:
        """If leading, stop appending to the log for `seconds` while the island shuts down."""
        self._paused_until = time.monotonic() + seconds

    def close(self) -> None:
        """Stop the threads and close the files of a citizen whose process keeps running.

        The caller must not hold the lock or use the citizen afterward.
        """
        if self._freed_packs is not None:
            self._freed_packs.stop()
        if self.scrubber is not None:
            self.scrubber.stop()
        if self.archiver is not None:
            self.archiver.close()
        self.state.background.stop()
        self._clock.stop()
        self._leader_reads.close()
        self.state.applied_log.event_feed.close()
        if self.persistence is not None:
            self.persistence.close()
        elif self.state.state_file is not None:
            self.state.state_file.stop()

    def install_snapshot(self, owner: str, known: int, pieces: list[Any]) -> TurnResult:
        """Start installing another citizen's snapshot from its pieces or references to them.

        Turns do not request another snapshot in the meantime.
        """
        with self._lock:
            self.large_values.note_references()
        self.snapshots.installer.install(pieces)
        return self._run_turn(owner, known, lambda: self._next_pulse(owner))

    def _needs_state_before(self, position: Position) -> bool:
        """See `FreedPacks`."""
        if self._disk is not None and self._disk.top < position:
            return True
        return self.archiver is not None and self.archiver.needs_old_values

    def _catch_up_progress(self) -> InstallProgress | None:
        if (progress := self.snapshots.installer.progress).doing:
            return progress
        if not self._legislator.stateful:
            return progress._replace(doing="waits for a snapshot of the state")
        return None if self.catch_up is None else self.catch_up.progress

    def _adopt(self, applied_log: AppliedLog) -> None:
        """Switch to a state installed from a snapshot. The caller must hold the lock."""
        self._now, self._applied_top = self._clock.now(), None
        self.state.applied_log.replica.discard()
        self.state.applied_log = applied_log
        self.state.maintenance.adopt(applied_log.replica)
        if self.scrubber is not None:
            self.scrubber.on_installed()
        self._legislator.acclimate(self._clock.now())
        self._apply()


class PendingPulses:
    """Pulses that coordinators have taken and that are awaiting replies.

    Timed-out pulses are dropped because each can hold a large part of the log. Times are in
    milliseconds on the citizen's clock.
    """

    def __init__(self, timeout_ms: Callable[[], int]) -> None:
        self._timeout_ms = timeout_ms
        self._pulses: dict[str, tuple[int, Pulse]] = {}  # key -> (time taken, pulse)
        self._latest = "", ""  # the latest pulse's key and the coordinator that took it

    def add(self, key: str, pulse: Pulse, now: int, owner: str) -> None:
        """Record that coordinator `owner` took the pulse identified by `key`."""
        self._latest = key, owner
        pulses = self._pulses
        pulses[key] = (now, pulse)
        while (oldest := next(iter(pulses))) != key:
            if len(pulses) <= _MAX_PULSES and pulses[oldest][0] > now - self._timeout_ms():
                break
            del pulses[oldest]

    def abandoned(self, owner: str, now: int) -> Pulse | None:
        """Return the latest pulse if a coordinator other than `owner` has abandoned it.

        A pulse is abandoned after `ABANDONED_AFTER_MS` without replies. The coordinator that took
        it may have died. If not, the pulse is delivered twice, which is harmless.
        """
        key, taker = self._latest
        taken_at, pulse = self._pulses.get(key, (now, None))
        return pulse if taker != owner and now - taken_at >= ABANDONED_AFTER_MS else None

    def pop(self, key: str) -> Pulse | None:
        """Remove and return the pulse for `key`. Returns None if it was dropped."""
        _, pulse = self._pulses.pop(key, (0, None))
        return pulse


def bundle_of(key: str, pulse: Pulse, version: int = BASELINE_VERSION) -> Bundle:
    """Package a pulse for a coordinator, sealing its requests in the given message version."""
    requests = [(to, seal(request, False, version)) for to, request in pulse.envelopes]
    return Bundle(key, tuple(requests))


def _unseal_reply(sealed: bytes | None) -> Any:
    """Unseal another citizen's reply, treating it as lost if this release cannot read it."""
    try:
        return unseal(sealed)
    except WrongVersion:
        return None
