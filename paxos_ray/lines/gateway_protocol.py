"""How a line to a gateway starts, its limits, and how it sends large frames.

The client puts a `Greeting` before the usual `handshake`, and the gateway puts a `Reception` before
its reply. An ordinary line is just closed if anything is wrong, but people configure gateways and
need to be told what. Both messages have the same layout in every version, and neither is a pickle.
"""

import struct
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from hashlib import blake2b
from math import inf
from typing import Final, NamedTuple, override

from paxos_ray.lines.frames import PART, RECEIPT, Frame, FrameReader
from paxos_ray.lines.handshake import KEY_BYTES
from paxos_ray.system import real_time
from paxos_ray.wire.signing import Credentials

MARK: Final = b"paxosgwy"

VERSION: Final = 2
"""The latest version of the protocol. The two ends use the lower of their versions."""

OLDEST_VERSION: Final = 2
"""The oldest version that is still supported. It must cover the previous release."""

HEARTBEAT_INTERVAL_S: Final = 0.5
"""How often a gateway sends frame number 0, so that clients can tell silence from a slow call.

If its body is not empty, it says for how many seconds the island's worker has been silent.
"""

MAX_MESSAGE_BYTES: Final = 272 << 20
"""The size limit for a call. It leaves space around the largest arguments that an object takes."""

GREETING: Final = struct.Struct(">8sH16s")
RECEPTION: Final = struct.Struct(">8sHB")

MAX_WHOLE_BYTES: Final = 64 << 10
"""The largest body that is sent in one frame."""

MIN_WINDOW_BYTES: Final = 64 << 10
"""How much may be in flight before anything is known about the network.

A renewal can always wait behind this much for each connection that shares a slow link.
"""

QUEUE_S: Final = 0.2
"""How long the parts beyond `MIN_WINDOW_BYTES` may wait in the network's buffers."""

_PARTS_PER_WINDOW = 8
_MAX_PART_BYTES = 1 << 20


class Greeting(NamedTuple):
    """A client's first bytes. `island` is the `name_digest` of the island that it wants."""

    mark: bytes
    version: int
    island: bytes


class Verdict(IntEnum):
    """Whether a gateway continues the handshake, or why it does not."""

    ACCEPTED = 0
    OLD_VERSION = 1
    TLS_NEEDED = 2
    OTHER_ISLAND = 3
    WRONG_SECRET = 4
    FULL = 5
    STOPPING = 6


class Reception(NamedTuple):
    """A gateway's first bytes."""

    mark: bytes
    version: int
    verdict: int


def name_digest(island: str) -> bytes:
    """Return a fixed-size stand-in for an island's name."""
    return blake2b(island.encode(), digest_size=16, person=b"gateway island").digest()


def key_of(credentials: Credentials) -> bytes:
    """Derive the handshake's key from credentials that have a secret."""
    assert credentials.secret
    signed = credentials.introductory.sign("gateway", b"")
    return blake2b(signed, digest_size=KEY_BYTES, person=b"gateway key").digest()


@dataclass(slots=True)
class _Outgoing:
    number: int
    kind: int
    rest: memoryview
    name: bytes


class _Part(NamedTuple):
    size: int
    time: float  # when it was sent, or when its receipt arrived


class PartedFrames(FrameReader):
    """Sends large frames in parts, so that they do not delay small ones on a slow network.

    Bytes that were written to a socket cannot be overtaken, and sockets, proxies and routers
    together buffer many seconds of them. The receiver therefore acknowledges each part, and the
    sender keeps only as much in flight as the network has recently carried in a fraction of a
    second.

    This class also joins incoming parts. `write` sends a single frame, like `LineEnd._send`.
    """

    def __init__(self, write: Callable[[int, int, bytes | memoryview, bytes], None]) -> None:
        super().__init__()
        self.unsent_bytes = 0
        self.incoming: dict[int, bytearray] = {}
        """The parts that have arrived so far, by call number."""
        self._write = write
        self._lanes: dict[Hashable, deque[_Outgoing]] = {}  # in the order of their next turns
        self._in_flight: deque[_Part] = deque()
        self._delivered: deque[_Part] = deque()  # recently
        self._window = self._free_bytes = MIN_WINDOW_BYTES
        self._round_trip_s = inf

    def send(
        self, lane: Hashable, number: int, kind: int, body: bytes | memoryview, name: bytes = b""
    ) -> None:
        """Send a frame after the earlier ones in its lane. Lanes take turns."""
        if len(body) <= MAX_WHOLE_BYTES and lane not in self._lanes:
            self._write(number, kind, body, name)
            return
        self._lanes.setdefault(lane, deque()).append(
            _Outgoing(number, kind, memoryview(body), name)
        )
        self.unsent_bytes += len(body)
        self.send_parts()

    def send_parts(self, ignores_window: bool = False) -> None:
        """Send as much as the window allows, or everything."""
        now = real_time.monotonic()
        while self._delivered and self._delivered[0].time < now - self._round_trip_s - QUEUE_S:
            self._resize_window(-self._delivered.popleft().size)
        size = min(self._window // _PARTS_PER_WINDOW, _MAX_PART_BYTES)
        while self._lanes and (self._free_bytes > 0 or ignores_window):
            lane = next(iter(self._lanes))
            frames = self._lanes.pop(lane)
            frame = frames[0]
            part, frame.rest = frame.rest[:size], frame.rest[size:]
            self._in_flight.append(_Part(len(part), now))
            self._free_bytes -= len(part)
            self.unsent_bytes -= len(part)
            is_last = not frame.rest
            if is_last:
                frames.popleft()
            if frames:
                self._lanes[lane] = frames
            self._write(frame.number, PART, part, b"")
            if is_last:
                self._write(frame.number, frame.kind, b"", frame.name)

    @property
    @override
    def expected_bytes(self) -> int:
        return max((super().expected_bytes, *map(len, self.incoming.values())))

    @override
    def feed(self, data: bytes) -> Sequence[Frame]:
        frames = []
        for number, kind, body in super().feed(data):
            if kind == PART:
                self.incoming.setdefault(number, bytearray()).extend(body)
                self._write(0, RECEIPT, b"", b"")
            elif kind == RECEIPT:
                self._on_receipt()
            elif number in self.incoming:
                frames.append((number, kind, body + self.incoming.pop(number)))
            else:
                frames.append((number, kind, body))
        return frames

    def _on_receipt(self) -> None:
        if not self._in_flight:
            raise ValueError("a receipt arrived for a part that was not sent")
        part, now = self._in_flight.popleft(), real_time.monotonic()
        self._round_trip_s = min(self._round_trip_s, now - part.time)
        self._delivered.append(_Part(part.size, now))
        self._free_bytes += part.size
        self._resize_window(part.size)
        self.send_parts()

    def _resize_window(self, change: int) -> None:
        self._window += change
        self._free_bytes += change
