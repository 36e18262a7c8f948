"""Copies a citizen's large values to the island's archive."""

import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import partial

from paxos_ray.citizen.background import Background
from paxos_ray.core import Entry
from paxos_ray.machines.errors import Malformed
from paxos_ray.machines.operations import Batch, decode
from paxos_ray.retry import Deadline
from paxos_ray.storage.archives.values import ArchivedValues, PieceSource
from paxos_ray.storage.backups.encryption import Encryption
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.large_values import REFERENCES_MAP, Content, by_content

RETRY_INTERVAL_S = 2.0
"""The interval between attempts to archive a value that this citizen is missing."""

_AHEAD_THREADS = 4
_AHEAD_WAIT_S = 1.0
_PROBLEM_LIFETIME_S = 60.0
_REMEMBERED_AHEAD = 1_000


class ValueArchiver:
    """Writes large values to the archive at `url`.

    Call `open` first. All methods can raise `StorageError`.

    `referenced` returns the values that the citizen's state refers to, and `own` reads the
    citizen's copies. `others` returns the other voters, from which missing values are fetched,
    because the coordinator does not deliver a value whose key is quickly overwritten.
    """

    def __init__(
        self,
        url: str,
        referenced: Callable[[], Collection[Content]],
        own: PieceSource,
        others: Callable[[], Sequence[PieceSource]] = tuple,
        encryption: Encryption | None = None,
    ) -> None:
        self._encryption = encryption
        self._url, self._referenced, self._own, self._others = url, referenced, own, others
        self._archived: ArchivedValues
        self._backlog: list[Content] = []
        self._lacking: list[Content] = []  # the coordinator will deliver these unless lost
        self._unavailable: set[Content] = set()  # missing here and on the other voters
        self._retried_at = 0.0
        self._busy_since: float | None = None
        self._ahead_lock = threading.Lock()
        self._writing_ahead: dict[Content, Future[None]] = {}
        self._written_ahead: dict[Content, None] = {}
        self._ahead_problem = "", Deadline(0)

    @property
    def ahead_problem(self) -> str:
        """Why `write_ahead` is failing, or "". Any thread may read it."""
        why, relevance = self._ahead_problem
        return "" if relevance.expired else why

    @property
    def busy_s(self) -> float:
        """How long the current uploads have taken so far. Any thread may read it."""
        since = self._busy_since
        return 0.0 if since is None else time.monotonic() - since

    @property
    def behind(self) -> bool:
        """Whether any values remain to be written."""
        return bool(self._backlog)

    def open(self) -> None:
        """Determine which referenced values are missing from the archive."""
        self._archived = ArchivedValues(self._url, self._encryption)
        self._backlog = [value for value in self._referenced() if not self._archived.keep(value)]
        self._lacking, self._unavailable = [], set()

    def add(self, entries: Sequence[Entry]) -> None:
        """Write the values that these entries put, before the entries themselves are written."""
        contents = [content for entry in entries for content in values_put_by(entry)]
        with self._busy():
            for content in contents:
                self._write(content, is_new=True)

    def write_ahead(self, content: Content, background: Background) -> bool:
        """Write a value that no entry mentions yet, and return whether it is archived.

        Waits only briefly for the upload, which has its own thread so that it never delays the log.
        Any thread may call this.
        """
        with self._ahead_lock:
            if content in self._written_ahead:
                return True
            if content not in self._writing_ahead:
                write = partial(self._write_ahead, content)
                self._writing_ahead[content] = background.start("value", write, _AHEAD_THREADS)
            job = self._writing_ahead[content]
        wait([job], _AHEAD_WAIT_S)
        return content in self._written_ahead

    def _write_ahead(self, content: Content) -> None:
        is_written = False
        try:
            write = partial(self._archived.upload, content)
            is_written = write(self._own) or any(map(write, self._others()))
            self._ahead_problem = "", Deadline(0)
        except StorageError as error:
            self._ahead_problem = str(error), Deadline(_PROBLEM_LIFETIME_S)
            time.sleep(_AHEAD_WAIT_S)  # the next request starts another attempt
        finally:
            with self._ahead_lock:
                del self._writing_ahead[content]
                if is_written:
                    self._written_ahead[content] = None
                if len(self._written_ahead) > _REMEMBERED_AHEAD:
                    del self._written_ahead[next(iter(self._written_ahead))]

    def catch_up(self, limit_s: float) -> None:
        """Backfill values missing from the archive for about `limit_s` seconds."""
        now = time.monotonic()
        if now - self._retried_at > RETRY_INTERVAL_S:
            self._backlog, self._lacking = self._lacking + self._backlog, []
            self._retried_at = now
        while self._backlog and time.monotonic() - now < limit_s:
            with self._busy():
                self._write(self._backlog[-1])
            self._backlog.pop()

    def prune(self, earliest: datetime) -> None:
        """Delete values not needed at any time since `earliest`, and look for missing ones."""
        self.open()
        self._archived.prune({content.id for content in self._referenced()}, earliest)

    @contextmanager
    def _busy(self) -> Iterator[None]:
        self._busy_since = time.monotonic()
        try:
            yield
        finally:
            self._busy_since = None

    def _write(self, content: Content, is_new: bool = False) -> None:
        archived = self._archived
        if archived.keep(content) or (is_new and content in self._written_ahead):
            return
        if archived.write(content, self._own):
            return
        others = () if content in self._unavailable else self._others()
        if not any(archived.write(content, source) for source in others):
            self._unavailable.add(content)
            self._lacking.append(content)


def values_put_by(entry: Entry) -> Iterator[Content]:
    """Yield the large values that an entry puts, decoding only the few entries that put any."""
    if type(entry.body) is bytes and REFERENCES_MAP.encode() in entry.body:
        with suppress(Malformed):
            batch = decode(entry.body)
            for name, _, arguments in batch.operations if isinstance(batch, Batch) else ():
                if name == REFERENCES_MAP:
                    yield from by_content((name, argument) for argument in arguments)
