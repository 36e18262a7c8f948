"""Copies a citizen's large values to the island's archive."""

import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime

from paxos_ray.core import Entry
from paxos_ray.machines import Malformed
from paxos_ray.machines.operations import Batch, decode
from paxos_ray.storage.archives.values import ArchivedValues, PieceSource
from paxos_ray.storage.backups.encryption import Encryption
from paxos_ray.wire.large_values import REFERENCES_MAP, Content

RETRY_INTERVAL_S = 2.0
"""The interval between attempts to archive a value that this citizen is missing."""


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
                self._write(content)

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

    def _write(self, content: Content) -> None:
        archived = self._archived
        if archived.keep(content) or archived.write(content, self._own):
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
                    yield from filter(None, map(Content.from_reference, arguments))
