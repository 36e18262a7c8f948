"""A citizen's part in archiving its island: one of them writes the log and the state to the
archive."""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta
from functools import partial
from typing import Any

import ray
from ray.exceptions import RayError

from paxos_ray.citizen.archiver import Archiver, writer_for
from paxos_ray.citizen.large_values import KeepingValues, mentions_in
from paxos_ray.citizen.recorder import RecordingLock
from paxos_ray.citizen.value_archiver import ValueArchiver
from paxos_ray.core import Legislator, Position
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.storage.archive import archiving_citizen
from paxos_ray.storage.archive_values import PieceSource
from paxos_ray.transport.ray_calls import find_named
from paxos_ray.transport.rpc import pack
from paxos_ray.wire.large_values import Content, by_content
from paxos_ray.wire.reports import Identity
from paxos_ray.wire.settings import CITIZEN, Settings
from paxos_ray.wire.signing import Credentials

_PIECE_S = 10.0  # how long to wait for a piece of a large value from another citizen


def _piece_from(
    island: str, id: str, credentials: Credentials, content: Content, number: int
) -> bytes | None:
    """A piece of a large value from another citizen; None if it has none, or does not answer."""
    citizen = find_named(CITIZEN + id, island)
    if citizen is None:
        return None
    signed = pack(credentials, "read_piece", (tuple(content), number))
    try:
        piece: bytes | None = ray.get(citizen.read_piece.remote(signed), timeout=_PIECE_S)
    except RayError:
        return None
    return piece


class Archiving(KeepingValues):
    """The methods of a citizen that concern the archive."""

    _lock: RecordingLock
    _identity: Identity
    _settings: Settings
    _chronicle: AppliedLog
    _legislator: Legislator
    _credentials: Credentials
    _coordinated: bool
    _archiver: Archiver | None = None  # None if the island has no archive

    def _begin_archive(self) -> None:
        """Begin to write the archive whenever it is this citizen's turn."""
        url, republic = self._settings.archive, self._identity.republic

        def mentioned() -> Collection[Content]:
            with self._lock:
                rows = self._mentioned()
            return by_content(mentions_in(rows))

        def others() -> list[PieceSource]:
            with self._lock:
                government = self._legislator.government
            voters = () if government is None else government.parliament
            island, me = self._settings.island, self._identity.id
            return [partial(_piece_from, island, id, own) for id in voters if id != me]

        if url is not None:
            own = self._credentials.under(republic)
            writer = writer_for(url, self._settings, republic, own)
            keep = timedelta(seconds=self._settings.keep_s)
            values = ValueArchiver(url, mentioned, self._large_values.piece, others)
            self._archiver = Archiver(
                writer, keep, self._lock, lambda: self._chronicle, self._archives, values
            )
            self._archiver.start()

    def _archives(self) -> bool:
        """Whether it is this citizen's turn. Nothing is written before a coordinator has called:
        until then the launch may still be given up."""
        government = self._legislator.government
        if government is None or not self._legislator.stateful or not self._coordinated:
            return False
        return self._identity.id == archiving_citizen(government)

    def _archived(self) -> dict[str, Any]:
        """The fields of `CitizenReport` on the archive."""
        return {} if self._archiver is None else self._archiver.report()

    def archive(self) -> Position | None:
        """Write all that this citizen has applied to the archive, before the island ends. Returns
        the position; None if there is no archive. Raises `StorageError`."""
        return None if self._archiver is None else self._archiver.finish()
