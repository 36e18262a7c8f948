"""Decides when a citizen scrubs its files and records the progress.

A scrub removes the remaining bytes of erased actors. `scrub_steps` does the work.

The state stores the position of the latest erasure, and the `ScrubRecord` stores the latest one
that was scrubbed. A citizen that restarts, returns or joins can therefore tell whether it has work
to do. Erasures that arrive during a scrub never delay it; they are batched into the next one.
"""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from sys import maxsize
from typing import TYPE_CHECKING, NamedTuple

from paxos_ray.citizen.event_copy import EventCopy
from paxos_ray.citizen.persistence import Persistence
from paxos_ray.citizen.restart import settings_in
from paxos_ray.citizen.scrub_steps import Blocked, FileScrub, Superseded
from paxos_ray.citizen.state import CitizenState
from paxos_ray.citizen.value_service import ValueService
from paxos_ray.core import Position
from paxos_ray.core.log import NOTHING
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.actors.turns.callers import ActorCallers, ReplyKey
from paxos_ray.machines.errors import Malformed
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import Batch, decode
from paxos_ray.machines.stored.file import UnreadableState
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.storage.scrub_record import ScrubRecord, read_record, write_record
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import PaxosError, StorageError
from paxos_ray.wire.reports import CitizenReport

if TYPE_CHECKING:
    from paxos_ray.citizen.archiver import Archiver

DELAY_S = 90.0
"""The delay between an erasure and its scrub.

By then, most callers have confirmed their stored replies or lost their sessions, and unused large
values have expired.
"""

LATE_EVENTS_S = 600.0
"""Events that occur more than this long after the latest erasure keep their details.

Every new replica runs a scrub, which would otherwise redact the events about the very failure that
the replica was added to repair.
"""

RETRY_DELAY_S = 10.0
_POLL_INTERVAL_S = 0.25

_ERASE = f"{ActorStore.kind}.erase"


class ReplyWatch:
    """Tracks the stored replies that may contain an erased actor's data.

    A reply stays in the state until its caller confirms it, and it records only its actor's slot. A
    scrub is therefore complete only if it starts after all of that slot's earlier replies are gone.

    Create one for each newly loaded state. Hold the citizen's lock for that, but not to call its
    methods, which can raise `Blocked`.
    """

    def __init__(self, state: CitizenState, record: ScrubRecord) -> None:
        self._state = state
        # Snapshots do not record which slots had erasures.
        self._loaded_erasure = state.applied_log.replica.erased_at or NOTHING
        if not record.is_presumed:
            self._loaded_erasure = max(self._loaded_erasure, record.erased)
        self._noted_erasure = NOTHING
        self._replies: list[tuple[str, ReplyKey]] = []  # (group, key) pairs

    def note(self, target: ScrubRecord) -> None:
        """Record the currently stored replies, once per erasure."""
        if target.is_presumed or target.erased <= self._noted_erasure:
            return
        erased_after = target.scrubbed if target.scrubbed >= self._loaded_erasure else None
        with self._state.lock:
            kinds = self._state.applied_log.replica.objects()
        replies: list[tuple[str, ReplyKey]] = []
        for group in (name for name, kind in kinds.items() if kind == ActorStore.kind):
            with self._callers_of(group) as callers:
                ids = [] if callers is None else callers.ids()
            for id in ids:
                with self._callers_of(group) as callers:
                    if callers is not None:
                        replies += [(group, key) for key in callers.data_keys(id, erased_after)]
        self._replies = replies
        self._noted_erasure = target.erased

    def problem(self, target: ScrubRecord) -> str | None:
        """Describe a recorded reply that is still stored, or return None if there is none."""
        self.note(target)
        while self._replies:
            group, key = self._replies[-1]
            with self._callers_of(group) as callers:
                if callers is not None and callers.has_replies(key):
                    return (
                        f"a process has not confirmed its replies from {group!r}. Start that "
                        "group's hosts, or restart the processes that called it"
                    )
            self._replies.pop()
        return None

    @contextmanager
    def _callers_of(self, group: str) -> Iterator[ActorCallers | None]:
        with self._state.lock:
            if not self._state.legislator.stateful:
                raise Blocked("it is waiting for a copy of the state")
            store = self._state.applied_log.replica.standard(group, ActorStore)
            try:
                yield None if store is None else store.callers
            except UnreadableState:
                raise Blocked("its state file cannot be read") from None


class RebuildLimits(NamedTuple):
    """Maximum bytes of live data for a scrub to rebuild a file from an earlier release.

    Rebuilding the citizen's file blocks the log. Rebuilding the state file delays checkpoints.
    """

    citizen_file: int
    state_file: int


WHILE_RUNNING = RebuildLimits(citizen_file=32 << 20, state_file=512 << 20)
WHILE_STOPPING = RebuildLimits(citizen_file=32 << 20, state_file=64 << 20)
_OFFLINE = RebuildLimits(citizen_file=maxsize, state_file=maxsize)


class Scrubber:
    """Scrubs a stored citizen's files, in a thread that exists only while a scrub is pending."""

    def __init__(
        self,
        state: CitizenState,
        persistence: Persistence,
        archiver: Archiver | None,
        values: ValueService,
        events: EventCopy,
    ) -> None:
        self._state = state
        self._persistence = persistence
        self._archiver = archiver
        self._values = values
        self._events = events
        self._path = persistence.disk.file.path
        self._stopped = threading.Event()
        self._save_lock = threading.Lock()
        self._saved = read_record(self._path)
        # The citizen's lock guards the remaining fields.
        self._record = self._saved
        self._job: Future[None] | None = None
        self._pending_since: float | None = None
        self._problem: str | None = None
        self._cleared = NOTHING  # cleared up to this erasure, except for rebuilding old files
        self._has_left_replies = False  # whether to clear again once stored replies are gone
        with state.lock:
            self._started_at = state.applied_log.replica.applied
            if self._record.scrubbed > self._started_at:  # older files were restored
                self._record = self._record._replace(scrubbed=NOTHING)
            if persistence.is_restart:
                self._inspect_state(is_restart=True)
            self._replies = ReplyWatch(state, self._record)

    @property
    def is_pending(self) -> bool:
        """Whether the files may contain erased data. Takes no lock."""
        record = self._record
        return max(record.erased, self._erased_at) > record.scrubbed

    @property
    def is_required(self) -> bool:
        """Whether a scrub is pending for a known erasure. Takes no lock.

        Most islands never erase anything, so a presumed erasure must not appear in the status,
        redact events or delay an exit.
        """
        record = self._record
        known = NOTHING if record.is_presumed else record.erased
        return max(known, self._erased_at) > record.scrubbed

    @property
    def has_new_erasure(self) -> bool:
        """Whether an actor was erased since this citizen started. Takes no lock."""
        return self._erased_at > self._started_at

    @property
    def _erased_at(self) -> Position:
        return self._state.applied_log.replica.erased_at or NOTHING

    # -- the caller holds the citizen's lock --------------------------------------------------

    def start_if_pending(self) -> None:
        """Start the background job, if there is work for it."""
        if not self.is_pending or self._job is not None or self._stopped.is_set():
            return
        self._note_erasure()
        with suppress(RuntimeError):  # no thread can start now; the next tick tries again
            self._job = self._state.background.start("erasure scrub", self._run)

    def on_installed(self) -> None:
        """Start over with a donor's state, which the donor may not have scrubbed yet."""
        self._record = self._record._replace(scrubbed=NOTHING)
        self._cleared = NOTHING
        self._inspect_state(is_restart=False)
        self._replies = ReplyWatch(self._state, self._record)

    def add_to_report(self, report: CitizenReport) -> CitizenReport:
        """Return `report` with the pending scrub's fields filled in."""
        if not self.is_required:
            return report
        since = self._pending_since
        pending_s = 0.0 if since is None else time.monotonic() - since
        return report._replace(scrub_pending_s=pending_s, scrub_problem=self._problem)

    def _inspect_state(self, is_restart: bool) -> None:
        self._record = with_earlier_release(self._record, self._state.applied_log, is_restart)
        self._save()  # save now, because a higher feature level hides where the files came from

    def _note_erasure(self) -> ScrubRecord:
        if self.is_required:
            erased = max(self._erased_at, self._record.erased)
            self._record = self._record._replace(erased=erased, is_presumed=False)
        if self._pending_since is None:
            self._pending_since = time.monotonic()
        return self._record

    # -- the caller does not hold the lock ----------------------------------------------------

    def stop(self) -> None:
        """Stop the background job and wait for it to finish."""
        self._stopped.set()
        if (job := self._job) is not None:
            wait([job])

    def finish(self, is_offline: bool = False) -> None:
        """Complete a pending scrub now, on an embedded island that accepts no more calls.

        `is_offline` means that a CLI command opened the island, in which case files of any size are
        rebuilt.
        """
        self.stop()
        if not self.is_required or self._state.has_ended:
            return
        with self._state.lock:
            target = self._note_erasure()
            has_clients = self._state.applied_log.replica.sessions > 0
        self._save()
        try:
            if is_offline:
                self._check_no_archive()
            scrub = self._begin(target)
            self._clear(scrub, target, is_stopping=True)
            problem = self._rebuild(scrub, _OFFLINE if is_offline else WHILE_STOPPING)
            if has_clients:  # their replies are still stored
                raise Blocked(problem or "clients were still connected")
            self._values.delete_unreferenced()
            self._complete(scrub, target, problem)
        except (Blocked, PaxosError, OSError) as error:
            self._problem = str(error)
        if self._problem is not None:
            log.warning(
                "%s may still contain erased data: %s. The island's next start resumes the scrub",
                self._path.parent,
                self._problem,
            )

    def _check_no_archive(self) -> None:
        """Raise `Blocked` if the island has an archive.

        A CLI command opens the island without its archive, so it cannot tell what the archive is
        missing.
        """
        settings = settings_in(self._persistence.disk.owner().about)
        if settings is not None and settings.archive is not None:
            raise Blocked("the archive still needs the log")

    def _run(self) -> None:
        try:
            while self._has_work():
                with self._state.lock:
                    target = self._note_erasure()
                noted_at = time.monotonic()
                self._save()
                with suppress(Blocked):
                    self._replies.note(target)
                while time.monotonic() < noted_at + DELAY_S:
                    if self._stopped.wait(_POLL_INTERVAL_S):
                        return
                with suppress(Superseded):
                    self._scrub_with_retries(target)
                with self._state.lock:
                    if self._record.scrubbed >= target.erased:
                        self._pending_since = noted_at if self.is_pending else None
        finally:
            with self._state.lock:
                self._job = None

    def _has_work(self) -> bool:
        return self.is_pending and not (self._stopped.is_set() or self._state.has_ended)

    def _scrub_with_retries(self, target: ScrubRecord) -> None:
        scrub = None
        unconfirmed = None
        while self._has_work():
            try:
                if scrub is None:
                    unconfirmed = self._replies.problem(target)  # before the checkpoint
                    scrub = self._begin(target)
                if self._cleared < target.erased or (self._has_left_replies and not unconfirmed):
                    self._clear(scrub, target, is_stopping=False)
                    self._has_left_replies = unconfirmed is not None
                    self._values.store.lacking(self._values.referenced())  # deletes unused ones
                problem = self._rebuild(scrub, WHILE_RUNNING, self._stopped.is_set)
                if problem is None or not self._stopped.is_set():
                    self._complete(scrub, target, problem or unconfirmed)
                return
            except (Blocked, PaxosError, OSError) as error:
                self._problem = str(error)
            self._stopped.wait(RETRY_DELAY_S)

    def _begin(self, target: ScrubRecord) -> FileScrub:
        state = self._state
        with state.lock:
            applied = state.applied_log.replica.applied
            # The log always keeps its last entry, and an erasure can share one with other calls.
            if applied <= target.erased or not state.legislator.stateful:
                raise Blocked("it is waiting for the log to advance")
            # Rejected calls can put the data into the log again shortly after an erasure.
            cut = target.erased if target.is_presumed else applied
            return FileScrub(state, self._persistence, self._archiver, cut)

    def _clear(self, scrub: FileScrub, target: ScrubRecord, is_stopping: bool) -> None:
        scrub.clear_log()
        scrub.clear_rows(waits_for_copies=not is_stopping)
        scrub.truncate_wals()
        spared_s = self._state.applied_log.replica.erasure_age_ms / 1000 - LATE_EVENTS_S
        is_redacted = target.is_presumed or self._events.redact(spared_s)
        if not is_redacted:
            raise Blocked("its event file cannot be written")
        with self._state.lock:
            scrub.check_current()
            self._cleared = target.erased
            self._problem = None

    def _rebuild(
        self, scrub: FileScrub, limits: RebuildLimits, is_cancelled: Callable[[], bool] = bool
    ) -> str | None:
        """Rebuild files written by an earlier release. Returns the reason if any remain."""
        record = self._record
        citizen_problem = None
        state_problem = None
        if record.is_citizen_file_old:
            citizen_problem = self._persistence.disk.rebuild(limits.citizen_file)
        if record.is_state_file_old:
            state_problem = scrub.rebuild_state_file(limits.state_file, is_cancelled)
        if record.is_citizen_file_old or record.is_state_file_old:
            scrub.truncate_wals()
        with self._state.lock:
            scrub.check_current()
            self._record = self._record._replace(
                is_citizen_file_old=citizen_problem is not None,
                is_state_file_old=state_problem is not None,
            )
        self._save()
        if (problem := citizen_problem or state_problem) is None:
            return None
        advice = "Run `paxos-ray renew` to get new files"
        if self._state.surroundings.is_guest:
            advice = "Stop the program and run `paxos-ray actors erase` again"
        return f"an earlier release wrote one of its files, and {problem}. {advice}"

    def _complete(self, scrub: FileScrub, target: ScrubRecord, problem: str | None) -> None:
        if problem is not None and target.is_presumed:  # most islands never erased an actor
            log.warning(
                "if you erased actors before upgrading, %s may still contain their data: %s",
                self._path.parent,
                problem,
            )
            problem = None
        with self._state.lock:
            scrub.check_current()
            self._problem = problem
            if problem is None:
                self._record = self._record._replace(scrubbed=target.erased)
        self._save()

    def _save(self) -> None:
        """Write the record if it changed. After an error, the next call tries again."""
        assert self._state.state_file is not None
        with self._save_lock:
            record = self._record
            self._state.state_file.may_send_pages = not record.is_state_file_old
            if record != self._saved and not self._state.has_ended:
                try:
                    write_record(self._path, record)
                    self._saved = record
                except StorageError as error:
                    log.warning("the scrub's progress cannot be recorded: %s", error)


def with_earlier_release(record: ScrubRecord, log: AppliedLog, is_restart: bool) -> ScrubRecord:
    """Return `record` updated with anything an earlier release may have left behind.

    Before `Feature.SCRUB`, there was no record of erasures, so the only evidence is the stored
    stream history and the IDs of erased runs.

    The state in `log` comes from this citizen's own files if `is_restart` is true, and from a donor
    otherwise.
    """
    replica = log.replica
    if replica.level >= Feature.SCRUB:
        return record
    erasures = (entry.position for entry in log.tail.records() if _is_erasure(entry.body))
    erased = max(erasures, default=NOTHING)
    has_actors = ActorStore.kind in replica.objects().values()
    if erased == NOTHING and not has_actors and replica.applied != NOTHING:
        return record
    record = record._replace(
        is_citizen_file_old=record.is_citizen_file_old or is_restart,
        is_state_file_old=replica.is_in_file,
    )
    if erased > record.erased:
        return record._replace(erased=erased, is_presumed=False)
    if replica.level >= Feature.ERASURE and log.tail.earliest > record.erased:
        is_presumed = record.is_presumed or record.scrubbed >= record.erased
        stores = (replica.standard(name, ActorStore) for name in replica.objects())
        if any(store is not None and store.has_erased_runs for store in stores):
            is_presumed = False
        return record._replace(erased=log.tail.earliest, is_presumed=is_presumed)
    return record


def _is_erasure(body: object) -> bool:
    if type(body) is bytes and _ERASE.encode() in body:
        with suppress(Malformed):
            batch = decode(body)
            if isinstance(batch, Batch):
                return any(method == _ERASE for _, method, _ in batch.operations)
    return False
