"""Passes a large snapshot to its reader while it is being written.

Otherwise Ray's store would hold all of it, on the nodes of both: a second copy of the state. In
place of the pieces, the reader is given a `StreamAddress`, and fetches them from the donor itself,
by a line if it can: see `transport.part_calls`.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from paxos_ray.wire.errors import TimedOut
from paxos_ray.wire.requests import FetchStreamed
from paxos_ray.wire.settings import CITIZEN
from paxos_ray.wire.signing import Credentials

WINDOW = 12
"""The writer waits when this many pieces are not fetched. A shorter snapshot is not streamed."""

IDLE_TIMEOUT_S = 60.0
"""How long each side waits for a call or an answer of the other."""

Fetch = Callable[[int, int], list[Any] | None]
"""Calls `PieceStream.fetch` of a donor, given the stream's key and the number of a piece."""

_PIECES_PER_FETCH = 4
_POLL_INTERVAL_S = 0.02


class StreamAddress(NamedTuple):
    """The donor of a stream, and the stream's random key. It is sent as a plain tuple."""

    island: str
    donor: str
    key: int


class PieceStream:
    """The donor's end. A writer appends to `pieces`; those that were fetched become None."""

    def __init__(self, pieces: list[Any]) -> None:
        self.is_complete = False
        """Set when the last piece was appended."""
        self._pieces = pieces
        self._fetched = 0
        self._last_answer: list[Any] = []
        self._fetched_at = time.monotonic()
        self._changed = threading.Condition()

    @property
    def is_abandoned(self) -> bool:
        """Whether the reader has not called for `IDLE_TIMEOUT_S`."""
        return time.monotonic() - self._fetched_at >= IDLE_TIMEOUT_S

    def await_room(self) -> None:
        """Wait until another piece may be appended. Raises `TimeoutError`."""
        with self._changed:
            while len(self._pieces) - self._fetched >= WINDOW:
                if not self._changed.wait(IDLE_TIMEOUT_S):
                    raise TimeoutError

    def fetch(self, first: int, most: int = _PIECES_PER_FETCH) -> list[Any] | None:
        """The pieces from the number `first` on, as far as they are ready; None after the last one.
        The latest call can be repeated, since its answer may be lost. Raises `LookupError` for any
        other number than that of the next piece."""
        with self._changed:
            if self._last_answer and first == self._fetched - len(self._last_answer):
                return self._last_answer
            if first != self._fetched:
                raise LookupError(f"the next piece of the snapshot is {self._fetched}, not {first}")
            was_complete = self.is_complete
            pieces = self._last_answer = self._pieces[first : first + most]
            self._fetched, self._fetched_at = first + len(pieces), time.monotonic()
            self._pieces[first : self._fetched] = [None] * len(pieces)
            self._changed.notify()
        return None if was_complete and not pieces else pieces


def read_stream(
    address: StreamAddress, credentials: Credentials, fetch: Fetch | None = None
) -> Iterator[Any]:
    """The pieces of a stream, or references to them. By default they come from the Ray actor.
    Raises `TimedOut`, `CallFailed`."""
    fetch = fetch or _fetch_from_actor(address, credentials)
    count = 0
    while (pieces := fetch(address.key, count)) is not None:
        count += len(pieces)
        yield from pieces
        if not pieces:
            time.sleep(_POLL_INTERVAL_S)


def _fetch_from_actor(address: StreamAddress, credentials: Credentials) -> Fetch:
    from paxos_ray.transport.part_calls import PartCalls
    from paxos_ray.transport.peer import Peer
    from paxos_ray.transport.ray_calls import find_named

    donor = find_named(CITIZEN + address.donor, address.island)
    if donor is None:
        raise TimedOut(f"{address.donor} has ended before it sent its state")
    calls = PartCalls(Peer(donor, credentials))

    def fetch(key: int, first: int) -> list[Any] | None:
        return calls.request(FetchStreamed(key=key, first=first)).get(IDLE_TIMEOUT_S)

    return fetch
