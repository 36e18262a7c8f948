"""Copies an embedded island's state by calling its server.

Pieces are plain bytes. A large snapshot is fetched while it is still being written.
"""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Any

from paxos_ray.citizen.snapshots.chunks import SnapshotReader
from paxos_ray.citizen.snapshots.erasures import await_erasures
from paxos_ray.citizen.snapshots.rows import Frozen
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.core.position import Position
from paxos_ray.island.backups.state_copy import Snapshot
from paxos_ray.island.control import Control
from paxos_ray.local.server import settle
from paxos_ray.retry import Deadline
from paxos_ray.storage.state_copy import CopyPart, CopyPosition, part_of
from paxos_ray.wire.errors import StorageError, TimedOut
from paxos_ray.wire.large_values import by_content
from paxos_ray.wire.requests import FetchSnapshot, FetchStreamed, ReadRows, Request, RowsAnswer

_POLL_INTERVAL_S = 0.005


class LocalDonor:
    """The `Donor` of an embedded island."""

    _frozen: Frozen

    def __init__(self, client: Client, id: str, republic: str, applied: Position) -> None:
        self.id = id
        self.republic = republic
        self.applied = applied
        self._client = client

    def parts(self) -> Iterator[CopyPart]:
        """See `Donor.parts`."""
        await_erasures(self._request)
        pending = self._read_rows(CopyPosition())
        while "part" in (answer := _result(pending)):
            part = part_of(answer["part"])
            pending = self._read_rows(part.after)  # prefetch while this part is compressed
            yield part
        self._frozen = Frozen(*answer["snapshot"])

    def snapshot(self, report_bytes: Callable[[int], None]) -> Snapshot:
        """See `Donor.snapshot`."""

        def fetch(key: int, first: int) -> list[Any] | None:
            return self._request(FetchStreamed(key=key, first=first))

        def pieces() -> Iterator[memoryview]:
            request = FetchSnapshot(number=self._frozen.number)
            while isinstance(answer := self._request(request), int):
                report_bytes(answer)
                time.sleep(_POLL_INTERVAL_S)
            credentials = self._client.credentials.under(self.republic)
            return SnapshotReader(answer, credentials, fetch=fetch).pieces

        return Snapshot(pieces, by_content(self._frozen.references))

    def rows_until(self) -> Position:
        """See `Donor.rows_until`."""
        return Position(*self._frozen.position)

    def _read_rows(self, position: CopyPosition) -> Future[RowsAnswer]:
        return self._send(ReadRows(position=(*position,), with_references=True, streamed=True))

    def _request[A](self, request: Request[A]) -> A:
        return _result(self._send(request))

    def _send[A](self, request: Request[A]) -> Future[A]:
        self._client.check()
        # Send from another thread, so that Ctrl-C cannot interrupt the state copy.
        answer: Future[A] = Future()
        ask = self._client.coordinator.ask
        shared_loop().call_soon_threadsafe(request.send, ask, partial(settle, answer))
        return answer


def _result[A](answer: Future[A]) -> A:
    try:
        return answer.result()
    except LookupError:
        raise TimedOut("its snapshot has failed or expired") from None


def only_donor(
    client: Client, min_position: Position, deadline: Deadline, damaged: dict[str, str]
) -> LocalDonor:
    """Return an embedded island's only citizen as the donor.

    It has applied everything that its clients have seen. Raises `StorageError` if it is listed in
    `damaged`.
    """
    if damaged:
        raise StorageError(f"island {client.island!r}", "; ".join(damaged.values()))
    progress = Control(client).progress(deadline)
    return LocalDonor(client, progress.living[0], progress.republic, min_position)
