"""A citizen: a Legislator and the replica that follows its log. `actor` makes a Ray actor of it.

A citizen is passive: a coordinator calls it, and carries its messages to other citizens. A write
takes three calls:

1. `take_calls` of the leader enqueues it, and returns a pulse: a request for each recipient.
2. `receive` of each recipient returns a reply.
3. `take_replies` of the leader commits and applies the write, and returns its result.

Everything else is the job of the citizen's parts, which share a `CitizenState`.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any

from paxos_ray.citizen.archive_duty import start_archiver
from paxos_ray.citizen.archiver import Archiver
from paxos_ray.citizen.catch_up import CATCHING_UP, CatchUp
from paxos_ray.citizen.clock import WallClock
from paxos_ray.citizen.event_copy import EventCopy
from paxos_ray.citizen.pace import PaceMeter
from paxos_ray.citizen.pending_calls import PendingCalls
from paxos_ray.citizen.persistence import Persistence
from paxos_ray.citizen.recovery import Recovery, start_as_founder
from paxos_ray.citizen.scrubbing.scrubber import Scrubber
from paxos_ray.citizen.snapshots.transfer import SnapshotTransfer
from paxos_ray.citizen.state import CitizenState
from paxos_ray.citizen.status import StatusReporter
from paxos_ray.citizen.surroundings import Surroundings
from paxos_ray.citizen.value_service import ValueService
from paxos_ray.citizen.watchdog import watchdog
from paxos_ray.core import Position, Pulse
from paxos_ray.core import government as core
from paxos_ray.core.messages import THROTTLED, Outcome, Receipt, Reply
from paxos_ray.machines import LEVEL, encode_pass, encode_raise, encode_runs
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.operations import encode_stored
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.serving.leader_reads import LeaderReads, ReplicaAccess
from paxos_ray.serving.queries import ReplicaQueries
from paxos_ray.storage.disk_waits import MeanTime
from paxos_ray.wire import messages
from paxos_ray.wire.codec import VERSION, seal, unseal, version_of, write_version
from paxos_ray.wire.errors import WrongVersion
from paxos_ray.wire.fields import BASELINE_VERSION
from paxos_ray.wire.messages import Bundle, CallResult, RelayedCall, TurnResult
from paxos_ray.wire.reports import Identity, InitialState, InstallProgress
from paxos_ray.wire.settings import Settings, TargetSize
from paxos_ray.wire.signing import NO_SECRET, Credentials

ABANDONED_AFTER_MS = 20
"""A pulse that has no replies after this time is also given to another coordinator that asks."""

_MAX_PULSES = 64  # that wait for replies
_ROWS_POLL_MS = 20  # between two turns, while entries wait for a checkpoint
_TICK_INTERVAL_MS = 5  # between two checks of timeouts, while calls keep coming


class Citizen:
    """One citizen. The founder of a recovered island starts with an `initial` state.

    In the methods that return a `TurnResult`, `owner` identifies the calling coordinator, and
    `known` is the number of the latest government that it knows."""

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
        self._now = self._clock.now()  # the time of the present call
        self._ticked_at = self._now - _TICK_INTERVAL_MS
        self._paused_until = 0.0  # see `pause_writes`
        self.is_passive = False
        """Whether it adds only the entries of calls to the log. Its clock may stand still."""
        self._applied_top: Position | None = None  # the top of the log, if all of it is applied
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
        try:
            self._open(initial)
        except BaseException:
            if surroundings.is_guest:  # its program may try again
                self.close()
            raise

    def _open(self, initial: InitialState | None) -> None:
        """Open the files, and make the other parts."""
        state = self.state
        method_watchdog = watchdog()  # before the stored log is replayed
        if state.surroundings.is_guest and state.state_file is not None:
            state.state_file.start()  # for the last checkpoint: Python starts no thread at its exit
        with self._lock:
            storage = state.settings.storage
            self.persistence = None if storage is None else Persistence(state, storage)
            self._disk = None if self.persistence is None else self.persistence.disk
            self._start(initial)
        self.snapshots = SnapshotTransfer(state, self.persistence, self._adopt)
        self.catch_up = (
            None if self._disk is None else CatchUp(state, self._disk.kept_log, self.receive)
        )
        self.large_values = ValueService(
            state, None if self._disk is None else self._disk.file.path
        )
        self.recovery = Recovery(state, self.persistence, initial)
        self.flush()
        self._clock.start()
        self.archiver = start_archiver(state, self.large_values)
        if self.archiver is not None:
            state.on_failure.append(self.archiver.give_up)
        self.pace = PaceMeter(
            self._lock,
            MeanTime() if self._disk is None else self._disk.syncs,
            MeanTime() if state.state_file is None else state.state_file.reads,
        )
        event_copy = EventCopy(None if self._disk is None else self._disk.file.path)
        if self.persistence is not None:
            self.scrubber = Scrubber(
                state, self.persistence, self.archiver, self.large_values, event_copy
            )
        self.status = StatusReporter(
            state,
            self.replica_queries,
            self._leader_reads,
            method_watchdog,
            self.persistence,
            self.archiver,
            self._catch_up_progress,
            self.pace,
            event_copy,
            self.scrubber,
        )

    def _start(self, initial: InitialState | None) -> None:
        """Start the Legislator: from this citizen's file, as a founder, or as a newcomer."""
        identity = self.state.identity
        if self.persistence is not None and self.persistence.is_restart:
            self.persistence.resume()
        elif identity.founder:
            try:
                start_as_founder(self.state, initial)
            except Exception:
                if self.persistence is not None:
                    self.persistence.delete()  # it may have copied much of a state
                raise
            # There are no other citizens yet, and the first calls may need the level.
            raise_level = encode_raise(LEVEL, (identity.id,))
            self._legislator.enqueue(self._clock.now(), identity.republic, raise_level)
        else:
            self._legislator.join(self._clock.now(), identity.republic, identity.cookie)
        self._apply()

    # -- rounds, see `coordinator.relaying.router` --------------------------------------------

    def take_calls(
        self,
        owner: str,
        known: int,
        calls: bytes | None = None,
        relays: bool = True,
        version: int = BASELINE_VERSION,
    ) -> TurnResult:
        """Enqueue these sealed calls, and check the timeouts. If the caller `relays` pulses, the
        result has the next one, with requests in this `version` of messages."""

        def work() -> Bundle | None:
            self._input(owner, calls)
            if relays:
                return self._next_pulse(owner, version)
            self._apply()
            return None

        return self._run_turn(owner, known, work)

    def read_alone(self, owner: str, call: RelayedCall) -> CallResult | None:
        """Answer a linearizable read without a round. Returns None if it needs `take_calls`.

        This is safe only for an island's sole citizen, and only after a round has committed
        whatever a crash left in its log. No other state can then be newer."""
        with self._lock:
            has_quota = self.state.applied_log.replica.quota.limit is not None  # turns check it
            if self._legislator.top is not self._applied_top or self.is_passive or has_quota:
                return None
            return self._leader_reads.read(call, owner)

    def receive(
        self, request: bytes | None, respond: Callable[[bytes], None] | None = None
    ) -> bytes | None:
        """Process a request of another citizen, and return the reply. None, a lost request, gets
        None.

        If `respond` is given, it gets the reply earlier: before committed entries are applied, for
        which the sender need not wait."""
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
                    self._lock.flush()  # the record must have the request before the reply leaves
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
        """Process the replies to the pulse with this key, by recipient. Lost ones are None."""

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
            # A leader that has handed over tells its successor, which does not know it yet.
            handed_over = before is not legislator.government and self._handed_over(before)
            return self._next_pulse(owner) if handed_over or legislator.collapsed else None

        self.flush()  # this citizen is one of those that must accept its entries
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
        """Wait until the disk has everything that replies depend on. The caller must not hold the
        lock."""
        if self._disk is not None and not self._disk.may_reply:
            self._disk.flush()

    def complete_archive(self) -> Position | None:
        """Archive all committed entries and return the last position; None without an archive. The
        caller must not hold the lock. Raises `StorageError`."""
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
        """Call `work` with the lock held, and return a result with the pulse that it returns. A
        stored citizen first waits until its disk has everything that the result depends on."""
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
        """Check the timeouts, and give these sealed calls to the Legislator."""
        legislator = self._legislator
        interval_ms = 1 if calls is None else _TICK_INTERVAL_MS
        if self._now - self._ticked_at >= interval_ms or self.is_passive:
            self._ticked_at = self._now
            self._tick()
        self._watch_quota()
        # Why the log takes no more entries in this round.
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
                if legislator.top is not self._applied_top:  # an only voter commits at once
                    self._apply()
            else:
                leads = legislator.inspect().role == "writer"  # others would refuse it, too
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
            # The disk catches up after the last entry, and a full log takes no further one.
            self.persistence.report_stored(self._now)
            self.persistence.checkpoint_if_due()
        if self.scrubber is not None and not self.is_passive:
            self.scrubber.start_if_pending()
        replica = state.applied_log.replica
        if not self._rests and replica.needs_clock() and self._wall_clock.correct(self._now):
            self._apply()
        writes = self._leads and not self._rests
        if writes and state.maintenance.is_due(replica, self._now):
            # An entry that only lets log time pass, so that timers fire and leases expire.
            legislator.enqueue(self._now, state.identity.republic, encode_pass())
            self._apply()

    def _watch_quota(self) -> None:
        """If this citizen leads, measure the state, and write to the log when it is full or has
        room again."""
        state, watch = self.state, self.state.maintenance.quota_watch
        if not self._leads or self._rests:
            watch.stop()
        elif (verdict := watch.poll(state.applied_log.replica)) is not None:
            self._legislator.enqueue(self._now, state.identity.republic, verdict)
            self._apply()

    def _submit(self, call: RelayedCall) -> Receipt:
        """Give one call to the Legislator."""
        state, legislator, payload = self.state, self._legislator, call.payload
        republic = state.identity.republic
        match call.kind:
            case messages.WRITE:
                is_durable = self._disk is not None or self.archiver is not None
                replica = state.applied_log.replica  # a restored one may name another Python
                if (is_durable or replica.python) and replica.must_say_python:
                    legislator.enqueue(self._now, republic, encode_runs(PYTHON))
                    self._apply()
                if replica.must_say_stored(self._disk is not None):
                    legislator.enqueue(self._now, republic, encode_stored(self._disk is not None))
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

    # -- applying the log ---------------------------------------------------------------------

    def _apply(self) -> None:
        """Apply the committed entries, and answer the calls that are decided. Needed after every
        call to the Legislator that commits, because the next one may trim the log."""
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
        """Apply the log up to `top`, unless this citizen waits for a snapshot."""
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

    # -- the result of a turn -----------------------------------------------------------------

    def _next_pulse(self, owner: str, version: int = BASELINE_VERSION) -> Bundle | None:
        """The next pulse, for the coordinator `owner`."""
        pulse = self._legislator.outbox()
        self._apply()
        if pulse is None and self._leads:
            # All writes wait for it, and the Legislator would repeat it only much later.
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
        """The time until this citizen needs its next turn; None if it needs none."""
        wakeup = self._legislator.wakeup
        if wakeup is not None and wakeup <= self._now:  # after each write: to announce the commit
            return 0
        state, now = self.state, self._clock.now()
        writes = self._leads and not self._rests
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
    def _rests(self) -> bool:
        """Whether it must add no entry of its own accord."""
        return self.is_passive or self._paused

    def _handed_over(self, before: core.Government | None) -> bool:
        own_id = self.state.identity.id
        return before is not None and before.leader == own_id != self._legislator.leader

    # -- other requests -----------------------------------------------------------------------

    def probe(self) -> int:
        """For how many ms one piece of work has held the lock. While this citizen waits for its
        disk, it is that time instead, as a negative number: all releases expect one number."""
        disk_ms = int(1000 * self.pace.disk.overdue_s)
        if not disk_ms:
            return self._clock.busy_ms()
        self._clock.exclude(disk_ms)  # it could not hear the others
        return -disk_ms

    def read_log(self, since: Position, max_entries: int, max_bytes: int) -> bytes:
        """The applied entries after `since`, for a log stream, as a sealed `LogExtract`."""
        with self._lock:
            return self.state.applied_log.extract(since, max_entries, max_bytes)

    def await_events(self, client: str, requests: bytes, limit_s: float) -> bytes:
        """The events for a client's sealed `EventRequest`s. Waits for some, without the lock."""
        return self.state.applied_log.watch(client, requests, limit_s)

    def hand_over(self, id: str) -> None:
        """Let the citizen `id` lead instead of this one. The next turn makes the change."""
        with self._lock:
            self._now = self._clock.now()
            self._legislator.hand_over(self._now, id)
            self._apply()

    def pause_writes(self, seconds: float) -> None:
        """If this citizen leads, add nothing to the log for this time: the island is being shut
        down."""
        self._paused_until = time.monotonic() + seconds

    def close(self) -> None:
        """End the threads of a citizen whose process lives on, and close its files. The caller
        must not hold the lock, and must make no further call."""
        if self.scrubber is not None:
            self.scrubber.stop()
        if self.archiver is not None:
            self.archiver.close()
        self._clock.stop()
        self._leader_reads.close()
        self.state.applied_log.event_feed.close()
        if self.persistence is not None:
            self.persistence.close()
        elif self.state.state_file is not None:
            self.state.state_file.stop()

    def install_snapshot(self, owner: str, known: int, pieces: list[Any]) -> TurnResult:
        """Begin to install another citizen's snapshot, from its pieces or references to them. No
        turn asks for another snapshot in the meantime."""
        with self._lock:
            self.large_values.note_references()
        self.snapshots.install(pieces)
        return self._run_turn(owner, known, lambda: self._next_pulse(owner))

    def _catch_up_progress(self) -> InstallProgress | None:
        if (progress := self.snapshots.installer.progress).doing:
            return progress
        if not self._legislator.stateful:
            return progress._replace(doing="waits for a snapshot of the state")
        return None if self.catch_up is None else self.catch_up.progress

    def _adopt(self, applied_log: AppliedLog) -> None:
        """Continue with a state that was installed from a snapshot. The caller holds the lock."""
        self._now, self._applied_top = self._clock.now(), None
        self.state.applied_log.replica.discard()
        self.state.applied_log = applied_log
        self.state.maintenance.adopt(applied_log.replica)
        if self.scrubber is not None:
            self.scrubber.on_installed()
        self._legislator.acclimate(self._clock.now())
        self._apply()


class PendingPulses:
    """The pulses that coordinators have taken, until their replies come. Those that have timed out
    are dropped: each can hold a large part of the log. Times are in ms of the citizen's clock."""

    def __init__(self, timeout_ms: Callable[[], int]) -> None:
        self._timeout_ms = timeout_ms
        self._pulses: dict[str, tuple[int, Pulse]] = {}  # key -> when it was taken, and the pulse
        self._latest = "", ""  # the key of the latest pulse, and the coordinator that has it

    def add(self, key: str, pulse: Pulse, now: int, owner: str) -> None:
        """Keep a pulse by this key. The coordinator `owner` has taken it."""
        self._latest = key, owner
        pulses = self._pulses
        pulses[key] = (now, pulse)
        while (oldest := next(iter(pulses))) != key:
            if len(pulses) <= _MAX_PULSES and pulses[oldest][0] > now - self._timeout_ms():
                break
            del pulses[oldest]

    def abandoned(self, owner: str, now: int) -> Pulse | None:
        """The latest pulse, if another coordinator than `owner` has taken it, and has returned no
        replies for `ABANDONED_AFTER_MS`. That one may have died. If not, the pulse arrives twice,
        which does no harm."""
        key, taker = self._latest
        taken_at, pulse = self._pulses.get(key, (now, None))
        return pulse if taker != owner and now - taken_at >= ABANDONED_AFTER_MS else None

    def get(self, key: str) -> Pulse | None:
        """The pulse with this key; None if it was dropped."""
        _, pulse = self._pulses.get(key, (0, None))
        return pulse

    def pop(self, key: str) -> Pulse | None:
        """Remove and return the pulse with this key; None if it was dropped."""
        _, pulse = self._pulses.pop(key, (0, None))
        return pulse


def bundle_of(key: str, pulse: Pulse, version: int = BASELINE_VERSION) -> Bundle:
    """A pulse as a coordinator carries it: its requests are sealed in this version of messages."""
    requests = [(to, seal(request, False, version)) for to, request in pulse.envelopes]
    return Bundle(key, tuple(requests))


def _unseal_reply(sealed: bytes | None) -> Any:
    """The reply of another citizen. It counts as lost if this release cannot read it."""
    try:
        return unseal(sealed)
    except WrongVersion:
        return None
