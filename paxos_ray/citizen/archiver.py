"""Writes an island's archive from a background thread in one of its citizens."""

import math
import threading
import time
from bisect import bisect_left
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, closing, suppress
from datetime import UTC, datetime, timedelta
from itertools import takewhile
from typing import Any

from paxos_ray.citizen.background import Background
from paxos_ray.citizen.snapshots.rows import RowSource
from paxos_ray.citizen.state_file import OwnStateFile
from paxos_ray.citizen.value_archiver import ValueArchiver
from paxos_ray.core import Entry, Position
from paxos_ray.core.log import NOTHING, heft
from paxos_ray.machines.classes.recorded_failures import FailedCalls
from paxos_ray.machines.errors import Malformed
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import Batch, Pass, decode
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.retry import Backoff
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.serving.pauses import Pacer
from paxos_ray.storage.archives.encrypted import key_id_of
from paxos_ray.storage.archives.writer import ArchiveWriter, is_takeover
from paxos_ray.storage.copy_totals import StreamedPartsChecker, WrongTotals
from paxos_ray.storage.state_copy import END_OF_PARTS, CopyPart, CopyPosition
from paxos_ray.system.logs import log
from paxos_ray.wire.codec import seal_into
from paxos_ray.wire.errors import IslandError, StorageError
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.urls import redact_text, redact_url

INTERVAL_S = 0.2
"""Interval in seconds for collecting new entries and, if the archive is a path, writing them."""

URL_INTERVAL_S = 1.0
"""Minimum interval between log writes to a URL, where every write is a billed request."""

IDLE_INTERVAL_S = 60.0
"""Extra delay for entries that change no object. Idle clients send these constantly."""

MIN_LOG_BYTES = 64 << 20
"""A new state is written once the log since the last state exceeds both this size and the size of
the state.
"""

STATES_PER_PERIOD = 7
"""Minimum number of states per retention period, provided there were writes."""

GAP_GRACE_S = 3.0
"""How long to wait for another citizen to write entries that this one has dropped."""

MAX_VALUE_DELAY_S = 3.0
"""How long uploads of large values can delay the log before an alarm is raised."""

_SUPERSEDED_CHECK_INTERVAL_S = 10.0  # how often to check whether a newer island took over
_VALUES_PER_STEP_S = 1.0  # time per step spent backfilling large values missing from the archive
_PRUNE_INTERVAL_S = 600.0
_FIRST_RETRY_DELAY_S = 1.0
_MAX_RETRY_DELAY_S = 30.0
_FINISH_ATTEMPTS = 3
_IDLE_BYTES = 200  # keep-alives and audits are smaller


class ApplyTimes:
    """Upper bounds on when the entries in a citizen's log tail were applied.

    They let the archive date entries after an outage. An entry's stamp cannot be used for this
    because log time does not advance while an island is stopped or busy. Sampling the position
    keeps this work off the write path. Callers must hold the citizen's lock.
    """

    def __init__(self, replayed: Position) -> None:
        self.replayed = replayed
        """An earlier process applied the entries up to this position, at unknown times."""
        self._positions = [replayed]
        self._times = [datetime.now(UTC)]

    def sample(self, applied_log: AppliedLog) -> None:
        """Record the current position and drop samples that are no longer in the tail."""
        applied = applied_log.replica.applied
        if applied > self._positions[-1]:
            dropped = bisect_left(self._positions, applied_log.tail.earliest)
            del self._positions[:dropped], self._times[:dropped]
            self._positions.append(applied)
            self._times.append(datetime.now(UTC))

    def of(self, entries: Iterable[Entry]) -> list[datetime]:
        """Return, for each entry, the time of the first sample that includes it."""
        return [self._times[bisect_left(self._positions, entry.position)] for entry in entries]


class _StateWrite:
    """Writes a state to the archive in the background.

    Attributes:
        begins_span: Whether this state starts a new span of the archive.
        log_bytes: The size of the log between the previous state and this one.
    """

    def __init__(
        self, background: Background, begins_span: bool, log_bytes: int, work: Callable[[], None]
    ) -> None:
        self.begins_span, self.log_bytes, self.begun_at = begins_span, log_bytes, datetime.now(UTC)
        self.error: Exception | None = None
        self._work = work
        self._ended = threading.Event()
        try:
            background.start("archived state", self._run)
        except RuntimeError:  # for example, while a program with an embedded island exits
            self._run()

    def _run(self) -> None:
        try:
            self._work()
        except Exception as error:  # noqa: BLE001 - the write is retried
            self.error = error
        finally:
            self._ended.set()

    def ended(self, wait: bool) -> bool:
        """Return whether the write has finished. If `wait` is true, wait for it first."""
        return self._ended.wait(None if wait else 0)


class Archiver:
    """Writes the archive while this citizen is on duty.

    `is_on_duty` is called with `lock` held. `applied_log` returns the citizen's state and log, and
    `values` archives its large values.

    The current writer, either the background thread or `finish`, holds `_write_lock`.
    """

    def __init__(
        self,
        writer: ArchiveWriter,
        keep: timedelta,
        lock: AbstractContextManager[None],
        applied_log: Callable[[], AppliedLog],
        is_on_duty: Callable[[], bool],
        values: ValueArchiver,
        state_file: OwnStateFile | None = None,
    ) -> None:
        self.on_takeover: Callable[[], None] | None = None
        """Called when another island takes over the archive.

        If set, the archiver checks for a takeover even while the island is idle.
        """
        self._state_file = state_file
        self._writer, self._keep, self._lock = writer, keep, lock
        self._applied_log, self._is_on_duty, self._values = applied_log, is_on_duty, values
        self._write_lock = threading.Lock()
        self._stopped = threading.Event()
        self._top: Position | None = None  # the end of the archived log, or None if unknown
        self._confirmed: Position | None = None  # the last position known to be restorable
        self._pending: list[Entry] = []  # entries after `_top` awaiting the next write
        self._failures: list[FailedCalls | None] = []  # each pending entry's failed calls
        self._pending_times: list[datetime] = []  # when each pending entry was applied
        self._apply_times = ApplyTimes(applied_log().replica.applied)
        self._idle = False  # whether the pending entries can wait for `IDLE_INTERVAL_S`
        self._interval_s = URL_INTERVAL_S if writer.is_remote else 0.0
        self._write_after = 0.0
        self._span = ""
        self._has_state = False  # whether the span has a state
        self._has_values = False  # whether the large values from before `_top` are archived
        self._state_write: _StateWrite | None = None
        self._background = Background()
        self._write_state_after = 0.0
        self._state_written_at = datetime.now(UTC)
        self._log_bytes = 0  # log size since the last state
        self._state_bytes = 0  # size of the last state
        self._up_to_date_at = time.monotonic()
        self._on_duty_since = self._up_to_date_at
        self._checked_at = self._pruned_at = -math.inf
        self._problems: dict[str, str] = {}  # keyed by task: "log", "state" or "old"

    def start(self) -> None:
        """Start archiving in the background."""
        threading.Thread(target=self._run, name="archive", daemon=True).start()
        threading.Thread(target=self._sample_times, name="archive times", daemon=True).start()

    def report(self) -> dict[str, Any]:
        """Return the archive fields of `CitizenReport`. The caller must hold the lock."""
        if not self._is_on_duty():
            return {}
        top, applied = self._top, self._applied_log().replica.applied
        up_to_date = (
            self._has_state and top is not None and top >= applied and not self._values.behind
        )
        problems = list(self._problems.values())
        if top is not None and top < applied and self._values.busy_s > MAX_VALUE_DELAY_S:
            problems.append("the log is waiting for a slow upload of large values")
        if why := self._values.ahead_problem:
            problems.append(redact_text(why, self._writer.url))
        return {
            "archived": top if self._has_state and self._has_values else None,
            "archive_lag_s": 0.0 if up_to_date else time.monotonic() - self._up_to_date_at,
            "archive_problem": "; ".join(dict.fromkeys(problems)) or None,
        }

    @property
    def needs_old_values(self) -> bool:
        """Whether this citizen may still have to archive the large values of an earlier state.

        The caller must hold the lock.
        """
        is_current = self._top is not None and self._has_values
        return not is_current and self._is_on_duty()

    def archive_value(self, content: Content) -> bool:
        """See `ValueArchiver.write_ahead`. Returns False if this citizen is not on duty.

        The values that the state already refers to go first, or steady updates would keep a new
        archive from ever being complete. The caller must not hold the lock.
        """
        with self._lock:
            if self._stopped.is_set() or not self._is_on_duty() or self.needs_old_values:
                return False
        with suppress(RuntimeError):  # no thread can start
            return self._values.write_ahead(content, self._background)
        return False

    def has_archived(self, position: Position) -> bool:
        """Return whether the archive no longer needs any entries up to `position`.

        An off-duty citizen reads the archive to find out. The caller must not hold the lock.
        """
        with self._lock:
            if self._is_on_duty():
                return (self._confirmed or NOTHING) >= position
        with suppress(StorageError):
            return self._writer.reaches(position)
        return False

    def finish(self) -> Position:
        """Archive all applied entries, even if off duty, and return the last position.

        Raises `StorageError` on failure.
        """
        with self._write_lock:
            self._check_not_stopped()
            with self._lock:
                if not self._is_on_duty():
                    self._top = None
            self._check_span()
            self._write_state_after = self._on_duty_since = 0.0
            for _ in range(_FINISH_ATTEMPTS):
                try:
                    self._step(close=True)
                except Exception:
                    self._top = None
                    raise
                if not self._has_state:
                    self._finish_state_write(wait=True)
                if self._has_state and self._top is not None:
                    self._values.open()
                    self._values.catch_up(math.inf)
                    self._has_values = True
                    return self._top
            raise StorageError("the archive", self._problems.get("state", "it has no state"))

    def finish_or_warn(self) -> None:
        """Call `finish`, but only warn on failure, since the citizen stops regardless.

        Does nothing after `give_up`.
        """
        if self._stopped.is_set():
            return
        try:
            self.finish()
        except Exception as error:  # noqa: BLE001 - the citizen's file has the entries
            why = redact_text(str(error), self._writer.url)
            if is_takeover(error):
                log.warning("only the island's folder has its last writes: %s", why)
            elif not self._stopped.is_set():
                self.warn_incomplete(why)

    def warn_incomplete(self, why: str) -> None:
        """Log what the archive is missing when the island stops. Takes no lock."""
        applied = self._applied_log().replica.applied
        if self._confirmed is None:
            missing = f"the state and all writes up to position {applied}"
        elif self._confirmed < applied:
            missing = f"the writes after position {self._confirmed}, up to {applied}"
        elif self._values.behind:
            missing = "some large values"
        else:
            return
        log.warning(
            "the archive %s may be missing %s: %s. The island's folder has them, and the next "
            "start archives them",
            redact_url(self._writer.url),
            missing,
            why,
        )

    def give_up(self) -> None:
        """Prevent any new writes from starting."""
        self._stopped.set()

    def close(self) -> None:
        """Stop writing and wait until no archiver thread is using the citizen.

        The caller must not hold the lock.
        """
        self.give_up()
        with self._write_lock:
            self._background.stop()
            if self._state_write is not None:
                self._state_write.ended(wait=True)

    def _check_not_stopped(self) -> None:
        if self._stopped.is_set():
            raise StorageError("the archive", "the island has stopped")

    # -- background threads ------------------------------------------------------------------

    def _sample_times(self) -> None:
        """Sample apply times in a separate thread, since a hung store blocks the writer."""
        while not self._stopped.wait(INTERVAL_S):
            with self._lock:
                self._apply_times.sample(self._applied_log())

    def _run(self) -> None:
        wait_s, backoff = INTERVAL_S, Backoff(_FIRST_RETRY_DELAY_S, _MAX_RETRY_DELAY_S)
        while not self._stopped.wait(wait_s):
            with self._lock:
                on_duty = self._is_on_duty()
            with self._write_lock:
                if self._stopped.is_set():
                    return
                try:
                    if on_duty or self._top is not None:
                        self._step(last=not on_duty, close=not on_duty)
                    if on_duty:
                        self._prune()
                    else:
                        self._go_off_duty()
                    self._problems.pop("log", None)
                    backoff.reset()
                    reopens = on_duty and self._top is None  # reopening takes several requests
                    wait_s = max(INTERVAL_S, self._interval_s if reopens else 0.0)
                except Exception as error:  # noqa: BLE001 - archiving must survive any error
                    self._top = None
                    if self.on_takeover is not None and is_takeover(error):
                        self.on_takeover()
                        return
                    self._note_problem("log", error)
                    wait_s = backoff.next_s() if on_duty else INTERVAL_S

    def _clear_pending(self) -> None:
        self._pending, self._failures, self._pending_times = [], [], []

    def _go_off_duty(self) -> None:
        """Reset progress because another citizen is now on duty and continues the archive."""
        self._top, self._has_state = None, False
        self._clear_pending()
        self._problems.clear()
        self._up_to_date_at = self._on_duty_since = time.monotonic()

    def _step(self, last: bool = False, close: bool = False) -> None:
        """Collect new entries and write them if a write is due.

        Args:
            last: Whether this is the last step on duty. If so, no new state is written.
            close: Whether to write the entries immediately and close the file.
        """
        now = time.monotonic()
        self._finish_state_write()
        if self._top is None:
            self._open()
            self._checked_at = now
        if self.on_takeover is not None:
            self._check_not_superseded(now)
        continues = self._collect_new_entries()
        due_at = self._write_after + (IDLE_INTERVAL_S if self._idle else 0.0)
        if close or not continues or now >= due_at:
            self._write_pending(now, close or not continues)
        if not continues:
            with self._lock:  # a snapshot may have taken this citizen off duty during this step
                may_begin = close or self._is_on_duty()
            if may_begin and not last:
                self._begin_span(now)
            return
        self._values.catch_up(_VALUES_PER_STEP_S)
        self._has_values = self._has_values or not self._values.behind
        if self._has_state and not self._values.behind and (self._idle or not self._pending):
            self._up_to_date_at = now
        if self._has_state and self._state_write is None and not self._pending:
            if not self._state_is_due():
                self._problems.pop("state", None)
            elif now >= self._write_state_after and not last:
                self._write_state(begins_span=False)

    def _open(self) -> None:
        """Find out where the archive ends."""
        self._clear_pending()
        end = self._writer.open()
        if self.on_takeover is not None:
            self._writer.check_not_cloned()
        self._values.open()
        self._has_values = not self._values.behind
        self._has_state = end is not None
        if end is not None:
            self._top, self._span, self._state_written_at, self._log_bytes = end
            self._confirmed = end.top

    def _check_span(self) -> None:
        """Make the next step start a new span if any of this span's files were deleted."""
        if self._has_state and self._top is not None and not self._writer.is_intact(self._span):
            log.warning("archive files are missing or truncated: starting a new span")
            self._top = None

    def _collect_new_entries(self) -> bool:
        """Add new entries to the pending list and archive their large values.

        Returns False if this citizen no longer has the entries or the archive does not exist yet.
        """
        if self._top is None:
            return False
        taken = self._pending[-1].position if self._pending else self._top
        with self._lock:
            applied_log = self._applied_log()
            entries = [] if applied_log.replica.applied <= taken else applied_log.since(taken)
            if entries is None:
                return False
            self._failures += [applied_log.failed(entry.position) for entry in entries]
            self._apply_times.sample(applied_log)
            self._pending_times += self._apply_times.of(entries)
        was_idle = self._idle or not self._pending
        self._idle = self._writer.is_remote and was_idle and all(map(_is_idle, entries))
        self._pending += entries
        self._values.add(entries)
        return True

    def _check_not_superseded(self, now: float) -> None:
        if now - self._checked_at > _SUPERSEDED_CHECK_INTERVAL_S:
            self._writer.check_not_superseded()
            if self.on_takeover is not None:
                self._writer.check_not_cloned()
            self._checked_at = now

    def _write_pending(self, now: float, close: bool) -> None:
        """Write the pending entries. If there are none, just close the file if it is due."""
        entries = self._pending
        if entries:
            self._check_not_superseded(now)
        with self._lock:
            level = self._applied_log().replica.level
        # Citizens below this level cannot append to a multipart file.
        whole_file = self._writer.is_remote and level < Feature.ARCHIVE_PARTS
        replayed = takewhile(lambda entry: entry.position <= self._apply_times.replayed, entries)
        undated = max((entry.position for entry in replayed if _has_calls(entry)), default=NOTHING)
        self._writer.append(
            entries, self._span, self._failures, close or whole_file, self._pending_times, undated
        )
        if entries:
            self._top, self._write_after = entries[-1].position, now + self._interval_s
            if self._has_state:
                self._confirmed = self._top
            self._log_bytes += sum(heft(entry.body) for entry in entries)
            self._clear_pending()

    def _prune(self) -> None:
        now = time.monotonic()
        if now - self._pruned_at > _PRUNE_INTERVAL_S:
            self._pruned_at = now
            try:
                self._writer.check_not_superseded()
                self._check_span()
                self._values.prune(self._writer.prune(self._keep))
                self._problems.pop("old", None)
            except StorageError as error:  # this must not stop the log from being archived
                self._note_problem("old", error)

    # -- the state ---------------------------------------------------------------------------

    def _begin_span(self, now: float) -> None:
        """Start a span from the current state.

        Holds off if another citizen may still write the missing entries.
        """
        is_begun = self._state_write is not None and self._state_write.begins_span
        if self._top is not None and now - self._on_duty_since < GAP_GRACE_S:
            self._top = None  # the next step checks again
        elif now >= self._write_state_after and not is_begun:
            if self._top is not None:
                log.warning("the archive has a gap after %s", self._top)
            self._write_state(begins_span=True)
        else:
            self._top = None

    def _state_is_due(self) -> bool:
        late = datetime.now(UTC) - self._state_written_at > self._keep / STATES_PER_PERIOD
        if late:
            return self._log_bytes > 0
        if self._log_bytes <= max(MIN_LOG_BYTES, self._state_bytes):
            return False
        return self._state_file is None or self._log_bytes > self._state_file.size_bytes

    def _write_state(self, begins_span: bool) -> None:
        """Write the current state in a background thread. The log continues from that state."""
        with self._lock:
            replica = self._applied_log().replica
            if replica.applied == NOTHING:
                raise StorageError("the archive", "this citizen waits for the state")
            copies, position = [] if replica.is_in_file else [replica.snapshot()], replica.applied
            was_on_duty = self._is_on_duty()
        if begins_span:
            self._top, self._span, self._has_state = position, self._writer.new_span(), False
            self._log_bytes = 0
            self._values.open()
            # After a key rotation, the new key cannot read the values that are already archived.
            while key_id_of(self._span) is not None and self._values.behind:
                self._check_not_stopped()
                self._values.catch_up(_VALUES_PER_STEP_S)
            self._has_values = not self._values.behind
        span = self._span
        until: Position | None = None

        def current() -> Replica:
            # The span's log must lead up to the state.
            if self._span != span or (was_on_duty and not self._is_on_duty()):
                raise StorageError(
                    "the archive", "a state was given up, since the log has moved on"
                )
            return self._applied_log().replica

        def fill(draft: Any) -> None:
            nonlocal until
            file = _YieldingWriter(draft, self._check_not_stopped)
            if not copies:
                until = _write_rows(RowSource(self._lock, current, self._state_file), file, copies)
            seal_into(file, copies.pop())
            self._state_bytes = draft.size

        self._state_write = _StateWrite(
            self._background,
            begins_span,
            self._log_bytes,
            lambda: self._writer.write_state(position, span, begins_span, fill, lambda: until),
        )

    def _finish_state_write(self, wait: bool = False) -> None:
        """Handle the result of a finished state write. If `wait` is true, wait for it."""
        state_write = self._state_write
        if state_write is None or not state_write.ended(wait):
            return
        self._state_write = None
        if state_write.error is not None:
            self._note_problem("state", state_write.error)
            state_write.error = None  # the traceback references `state_write` and its snapshot
            self._write_state_after = time.monotonic() + _MAX_RETRY_DELAY_S
            if state_write.begins_span:
                self._top = None  # the span's log is useless without its first state
        else:
            self._problems.pop("state", None)
            self._has_state = self._has_state or state_write.begins_span
            if state_write.begins_span and self._top is not None:
                self._confirmed = self._top
            self._state_written_at = state_write.begun_at
            self._log_bytes = max(0, self._log_bytes - state_write.log_bytes)

    def _note_problem(self, task: str, error: Exception) -> None:
        """Record why a task failed, and log the reason if it is new."""
        is_expected = isinstance(error, IslandError)
        why = str(error) if is_expected else f"{type(error).__name__}: {error}"
        why = redact_text(why, self._writer.url)
        if self._problems.get(task) != why:
            log.warning("the archive cannot be written: %s", why)
        self._problems[task] = why


def _write_rows(source: RowSource, file: _YieldingWriter, copies: list[object]) -> Position:
    """Write the parts of the state file.

    Appends the snapshot that completes them to `copies` and returns its position.
    """

    def freeze(replica: Replica) -> Position:
        if not replica.is_in_file:
            raise StorageError("the archive", "this citizen waits for the state")
        copies.append(replica.snapshot())
        return replica.applied

    position = CopyPosition()
    with closing(StreamedPartsChecker()) as parts:
        while isinstance(found := source.next(position, freeze), CopyPart):
            file.write(parts.add(found).framed())
            position = found.after
        try:
            parts.check(Pacer())
        except WrongTotals as error:
            assert source.file is not None
            source.file.end_damaged(error.why)  # so that another citizen takes over the archive
            raise
    file.write(END_OF_PARTS)
    return found


def _has_calls(entry: Entry) -> bool:
    """Return whether an entry contains calls to objects."""
    if type(entry.body) is bytes:
        with suppress(Malformed):
            body = decode(entry.body)
            return isinstance(body, Batch) and bool(body.operations)
    return False


def _is_idle(entry: Entry) -> bool:
    """Return whether an entry is only a session keep-alive or an audit request."""
    if type(entry.body) is bytes and len(entry.body) < _IDLE_BYTES:
        with suppress(Malformed):
            body = decode(entry.body)
            return not body.operations if isinstance(body, Batch) else body == Pass(audit=True)
    return False


class _YieldingWriter:
    """Writes to a file object, pausing to let other threads run.

    `check` can abort the write by raising an exception.
    """

    def __init__(self, file: Any, check: Callable[[], object] = bool) -> None:
        self._file, self._pause = file, Pacer()
        self._check = check

    def write(self, part: Any) -> int:
        self._check()
        size: int = self._file.write(part)
        self._pause()
        return size
