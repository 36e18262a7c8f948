"""Writes the archive of an island, in a thread of one of its citizens."""

from __future__ import annotations

import logging
import math
import threading
import time
import uuid
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from paxos_ray.citizen.value_archiver import ValueArchiver
from paxos_ray.core import Entry, Position
from paxos_ray.core.log import heft
from paxos_ray.machines import Malformed
from paxos_ray.machines.classes.recorded_failures import FailedCalls
from paxos_ray.machines.operations import Batch, Pass, decode
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.serving.pauses import Pacer
from paxos_ray.storage.archive import LOG
from paxos_ray.storage.archive_writer import ArchiveWriter
from paxos_ray.storage.container import Container
from paxos_ray.wire.codec import seal_into
from paxos_ray.wire.errors import IslandError, StorageError
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import Credentials
from paxos_ray.wire.urls import redact_text

log = logging.getLogger("paxos_ray")

INTERVAL_S = 0.2
"""How often new entries are collected, and written to a path, in seconds."""

URL_INTERVAL_S = 1.0
"""The least time between two writes of the log to a URL, where each is a billed request."""

IDLE_INTERVAL_S = 60.0
"""How much longer entries wait that change no object. Idle clients send these all the time."""

PARTS = 9
"""From this feature level on, all citizens can continue a file of the log that is in parts. Before,
each write to a URL is a whole file."""

LEAST_BYTES = 64 << 20
"""The state is written again when the log since then weighs more than this, and more than the
state."""

STATES = 7
"""And so many times within the time that moments are kept, if anything was written."""

PATIENCE_S = 3.0
"""How long to wait for another citizen to write what this one does not have any more."""

_LOOK_S = 10.0  # how often a write is preceded by a check whether a later island writes there
_VALUES_S = 1.0  # how long one step writes large values that the archive lacks from before
_PRUNE_S = 600.0
_MOST_S = 30.0  # between two attempts
_ATTEMPTS = 3  # to finish
_IDLE_BYTES = 200  # keep-alives and audits are smaller


class _Copying:
    """A state on its way to the archive, in a thread of its own. `anew`: a span begins with it.
    `since` bytes of log were between it and the state before."""

    def __init__(self, anew: bool, since: int, work: Callable[[], None]) -> None:
        self.anew, self.since, self.begun_at = anew, since, datetime.now(UTC)
        self.error: Exception | None = None
        self._work = work
        self._thread = threading.Thread(target=self._run, name="archived state", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        try:
            self._work()
        except Exception as error:  # noqa: BLE001 - it is tried again
            self.error = error

    def ended(self, wait: bool) -> bool:
        """Whether it has ended. With `wait`, waits for that."""
        if wait:
            self._thread.join()
        return not self._thread.is_alive()


class Archiver:
    """Writes the archive while it is this citizen's `duty`, which is asked with the `lock` held.
    `applied` returns the citizen's state and log, and `values` writes its large values.

    `_working` is held by whoever writes: the thread of this object, or `finish`."""

    def __init__(
        self,
        writer: ArchiveWriter,
        keep: timedelta,
        lock: AbstractContextManager[None],
        applied: Callable[[], AppliedLog],
        duty: Callable[[], bool],
        values: ValueArchiver,
    ) -> None:
        self._writer, self._keep, self._lock = writer, keep, lock
        self._applied, self._duty, self._values = applied, duty, values
        self._working = threading.Lock()
        self._top: Position | None = None  # the end of the archived log; None: to be found out
        self._pending: list[Entry] = []  # the entries after `_top` that wait for the next write
        self._failures: list[FailedCalls | None] = []  # the failed calls of each
        self._idle = False  # whether these can wait for `IDLE_INTERVAL_S`
        self._interval_s = URL_INTERVAL_S if writer.is_remote else 0.0
        self._write_after = 0.0
        self._span = ""
        self._whole = False  # whether the span has a state
        self._copying: _Copying | None = None
        self._copy_after = 0.0
        self._stated_at = datetime.now(UTC)
        self._since = 0  # bytes of log since the last state
        self._size = 0  # of that state
        self._even_at = time.monotonic()  # when everything was archived
        self._waits_since = self._even_at  # since when it is this citizen's duty
        self._looked_at = self._pruned_at = 0.0
        self._problems: dict[str, str] = {}  # by what cannot be done

    def start(self) -> None:
        """Begin to write, in a thread."""
        threading.Thread(target=self._run, name="archive", daemon=True).start()

    def report(self) -> dict[str, Any]:
        """The fields of `CitizenReport` on the archive. To be called with the lock held."""
        if not self._duty():
            return {}
        top, applied = self._top, self._applied().replica.applied
        even = self._whole and top is not None and top >= applied and not self._values.behind
        return {
            "archived": top if self._whole else None,
            "archive_lag_s": 0.0 if even else time.monotonic() - self._even_at,
            "archive_problem": "; ".join(dict.fromkeys(self._problems.values())) or None,
        }

    def finish(self) -> Position:
        """Write all that this citizen has applied, whatever its duty. Returns the position. Raises
        `StorageError`."""
        with self._working:
            with self._lock:
                if not self._duty():
                    self._top = None
            self._check_span()
            self._copy_after = self._waits_since = 0.0
            for _ in range(_ATTEMPTS):
                try:
                    self._step(close=True)
                except Exception:
                    self._top = None
                    raise
                if not self._whole:
                    self._collect(wait=True)
                if self._whole and self._top is not None:
                    self._values.open()
                    self._values.catch_up(math.inf)
                    return self._top
            raise StorageError("the archive", self._problems.get("state", "it has no state"))

    # -- the thread --------------------------------------------------------------------------

    def _run(self) -> None:
        wait_s = INTERVAL_S
        while True:
            time.sleep(wait_s)
            with self._lock:
                duty = self._duty()
            with self._working:
                try:
                    if duty or self._top is not None:
                        self._step(last=not duty, close=not duty)
                    if duty:
                        self._prune()
                    else:
                        self._rest()
                    self._problems.pop("log", None)
                    reopens = duty and self._top is None  # which takes several requests
                    wait_s = max(INTERVAL_S, self._interval_s if reopens else 0.0)
                except Exception as error:  # noqa: BLE001 - the archive must go on after any
                    self._top = None
                    self._note("log", error)
                    wait_s = min(_MOST_S, 2 * max(wait_s, 0.5)) if duty else INTERVAL_S

    def _rest(self) -> None:
        """Another citizen writes the archive, and goes on from here."""
        self._top, self._whole = None, False
        self._pending, self._failures = [], []
        self._problems.clear()
        self._even_at = self._waits_since = time.monotonic()

    def _step(self, last: bool = False, close: bool = False) -> None:
        """Collect what is new, and write it if that is due. With `close`, write it now, and close
        the file. If it is the `last` step of this duty, begin nothing anew."""
        now = time.monotonic()
        self._collect()
        if self._top is None:
            self._open()
            self._looked_at = now
        continues = self._take_new()
        due_at = self._write_after + (IDLE_INTERVAL_S if self._idle else 0.0)
        if close or not continues or now >= due_at:
            self._write_pending(now, close or not continues)
        if not continues:
            if not last:
                self._begin(now)
            return
        self._values.catch_up(_VALUES_S)
        if self._whole and not self._values.behind and (self._idle or not self._pending):
            self._even_at = now
        if self._whole and self._copying is None and not self._pending:
            if not self._is_due():
                self._problems.pop("state", None)
            elif now >= self._copy_after and not last:
                self._copy_state(anew=False)

    def _open(self) -> None:
        """Find out where the archive ends."""
        self._pending, self._failures = [], []
        end = self._writer.open()
        self._values.open()
        self._whole = end is not None
        if end is not None:
            self._top, self._span, self._stated_at, self._since = end

    def _check_span(self) -> None:
        """If files of the span were deleted, have the next step begin another one."""
        if self._whole and self._top is not None and not self._writer.is_intact(self._span):
            log.warning("files of the archive are missing: it begins anew with the present state")
            self._top = None

    def _take_new(self) -> bool:
        """Add the new entries to the pending ones, and write their large values. Returns False if
        this citizen does not have them any more, or there is no archive yet."""
        if self._top is None:
            return False
        taken = self._pending[-1].position if self._pending else self._top
        with self._lock:
            applied = self._applied()
            entries = [] if applied.replica.applied <= taken else applied.since(taken)
            if entries is None:
                return False
            self._failures += [applied.failed(entry.position) for entry in entries]
        was_idle = self._idle or not self._pending
        self._idle = self._writer.is_remote and was_idle and all(map(_is_idle, entries))
        self._pending += entries
        self._values.add(entries)
        return True

    def _write_pending(self, now: float, close: bool) -> None:
        """Write the pending entries. Without any, that only closes a file that is due."""
        entries = self._pending
        if entries and now - self._looked_at > _LOOK_S:
            self._writer.check_not_superseded()
            self._looked_at = now
        with self._lock:
            whole = self._writer.is_remote and self._applied().replica.level < PARTS
        self._writer.append(entries, self._span, self._failures, close or whole)
        if entries:
            self._top, self._write_after = entries[-1].position, now + self._interval_s
            self._since += sum(heft(entry.body) for entry in entries)
            self._pending, self._failures = [], []

    def _prune(self) -> None:
        now = time.monotonic()
        if now - self._pruned_at > _PRUNE_S:
            self._pruned_at = now
            try:
                self._writer.check_not_superseded()
                self._check_span()
                self._values.prune(self._writer.prune(self._keep))
                self._problems.pop("old", None)
            except StorageError as error:  # the log goes on in spite of it
                self._note("old", error)

    # -- the state ---------------------------------------------------------------------------

    def _begin(self, now: float) -> None:
        """Begin a span with the present state, unless another citizen may still write what is
        missing."""
        if self._top is not None and now - self._waits_since < PATIENCE_S:
            self._top = None  # look again
        elif now >= self._copy_after and (self._copying is None or not self._copying.anew):
            if self._top is not None:
                log.warning("the archive has a gap after %s", self._top)
            self._copy_state(anew=True)
        else:
            self._top = None

    def _is_due(self) -> bool:
        late = datetime.now(UTC) - self._stated_at > self._keep / STATES
        return self._since > max(LEAST_BYTES, self._size) or (late and self._since > 0)

    def _copy_state(self, anew: bool) -> None:
        """Write the present state, in a thread. The log goes on from there."""
        with self._lock:
            replica = self._applied().replica
            copies, position = [replica.snapshot()], replica.applied
        if anew:
            self._top, self._span, self._whole = position, uuid.uuid4().hex[:8], False
            self._since = 0
            self._values.open()
        span = self._span

        def fill(draft: Any) -> None:
            seal_into(_Gently(draft), copies.pop())
            self._size = draft.size

        self._copying = _Copying(
            anew, self._since, lambda: self._writer.write_state(position, span, anew, fill)
        )

    def _collect(self, wait: bool = False) -> None:
        """See whether the state was written."""
        copying = self._copying
        if copying is None or not copying.ended(wait):
            return
        self._copying = None
        if copying.error is not None:
            self._note("state", copying.error)
            self._copy_after = time.monotonic() + _MOST_S
            if copying.anew:
                self._top = None  # what follows it does not count
        else:
            self._problems.pop("state", None)
            self._whole = self._whole or copying.anew
            self._stated_at, self._since = copying.begun_at, max(0, self._since - copying.since)

    def _note(self, what: str, error: Exception) -> None:
        """Note a problem, and log it if it is another one than before."""
        known = isinstance(error, IslandError)
        why = str(error) if known else f"{type(error).__name__}: {error}"
        why = redact_text(why, self._writer.url)
        if self._problems.get(what) != why:
            log.warning("the archive cannot be written: %s", why)
        self._problems[what] = why


def _is_idle(entry: Entry) -> bool:
    """Whether an entry only keeps a session open, or asks for an audit."""
    if type(entry.body) is bytes and len(entry.body) < _IDLE_BYTES:
        with suppress(Malformed):
            body = decode(entry.body)
            return not body.operations if isinstance(body, Batch) else body == Pass(audit=True)
    return False


class _Gently:
    """Writes to a file object, with pauses in which other threads run."""

    def __init__(self, file: Any) -> None:
        self._file, self._pause = file, Pacer()

    def write(self, part: Any) -> int:
        size: int = self._file.write(part)
        self._pause()
        return size


def writer_for(
    url: str, settings: Settings, republic: str, credentials: Credentials
) -> ArchiveWriter:
    """The writer for a citizen of this island. Its files are signed like backups."""

    def check(file: Container) -> None:
        if credentials.verify(LOG, file.proof) != file.text:
            file.fail()

    place = settings.launch, settings.archive_folder
    return ArchiveWriter(url, settings.island, republic, credentials.sign, check, *place)
