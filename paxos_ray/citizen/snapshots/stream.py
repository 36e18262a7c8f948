"""Streams a large snapshot to its reader while it is being written.

Without streaming, Ray's object store would hold a second full copy of the state on both nodes. The
reader receives a `StreamAddress` instead of the pieces and fetches them directly from the donor,
over a line if possible (see `transport.part_calls`).
"""

import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from paxos_ray.wire.errors import TimedOut
from paxos_ray.wire.requests import FetchStreamed
from paxos_ray.wire.settings import CITIZEN
from paxos_ray.wire.signing import Credentials

WINDOW = 12
"""The writer blocks when this many pieces are unfetched. Shorter snapshots are not streamed."""

IDLE_TIMEOUT_S = 60.0
"""How long each side waits for the other's call or response."""

type Fetch = Callable[[int, int], list[Any] | None]
"""Calls a donor's `PieceStream.fetch`, given the stream's key and a piece number."""

_PIECES_PER_FETCH = 4
_POLL_INTERVAL_S = 0.02


class StreamAddress(NamedTuple):
    """A stream's donor and random key. Sent as a plain tuple."""

    island: str
    donor: str
    key: int


class PieceStream:
    """The donor's end of a stream. A writer appends to `pieces`; fetched ones become None."""

    def __init__(self, pieces: list[Any]) -> None:
        self.is_complete = False
        """Set once the last piece has been appended."""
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
        """Return the available pieces starting at number `first`, or None after the last one.

        The latest call can be repeated in case its response was lost. Otherwise, raises
        `LookupError` if `first` is not the next piece.
        """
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
    """Yield a stream's pieces, or references to them.

    By default, they are fetched from the donor's Ray actor. Can raise `TimedOut` or `CallFailed`.
    """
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
        raise TimedOut(f"{address.donor} exited before it sent its state")
    calls = PartCalls(Peer(donor, credentials))

    def fetch(key: int, first: int) -> list[Any] | None:
        return calls.request(FetchStreamed(key=key, first=first)).get(IDLE_TIMEOUT_S)

    return fetch
