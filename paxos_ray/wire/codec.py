"""Messages as bytes, in two forms, so that releases next to each other understand each other.

From version 4 on, a message is the pickle of its fields behind the tags of their types, see
`fields`.
Up to version 3, types were named by the modules that they had in release 0.2.0, see `released`.
Both sides use the highest version that both know: a caller says which one it knows, and is answered
in that one if the other side knows it, too; see `endpoints`. The rest is written in version 3.

The most frequent messages have a shorter form from version 4 on, see `compact`.
"""

from __future__ import annotations

import pickle
from contextvars import ContextVar
from io import BytesIO
from typing import Any

from paxos_ray.core.messages import Denied
from paxos_ray.released_names import keep_names
from paxos_ray.wire.compact import DECODERS, ENCODERS
from paxos_ray.wire.errors import WrongVersion
from paxos_ray.wire.fields import BASELINE_VERSION, reducers

VERSION = 4
"""The latest version of messages that this release knows. Raised with a new field or method."""

OLDEST = 2
"""The earliest version that can be read."""

MARK = b"\xa7"
"""A sealed message begins with this, then its version."""

_COMPACT = VERSION | 0x80
"""Takes the place of the version in a message in compact form."""

_MARK, _STOP = MARK[0], pickle.STOP[0]

_SHORT = 4_096
"""Fewer bytes are copied in less time than it takes to make a view of them."""

LONG_MESSAGE_BYTES = 1 << 20
"""Messages that contain so many bytes are written with as few copies as possible."""


# -- sealing ---------------------------------------------------------------------------------

_agreed: ContextVar[int] = ContextVar("message version", default=BASELINE_VERSION)
_written: int | None = None


set_reply_version = _agreed.set
"""Says in which version the call that this thread or task serves is to be answered."""

reply_version = _agreed.get
"""Returns that version."""


def seal(message: object, long: bool = False, version: int = BASELINE_VERSION) -> bytes:
    """The bytes of a message. If it is `long`, its contents are copied only once, and other threads
    run meanwhile; for a short one that would take longer."""
    if not long:
        if version <= BASELINE_VERSION:
            return _head(version) + pickle.dumps(message, protocol=5)
        flatten = ENCODERS.get(type(message))
        if flatten is not None and _written is None and (flat := flatten(message)) is not None:
            return _COMPACT_HEAD + pickle.dumps(flat, 5)
    sink: PickleSink | BytesIO = PickleSink() if long else BytesIO()
    seal_into(sink, message, version)
    return sink.getvalue()


def seal_into(sink: Any, message: object, version: int = BASELINE_VERSION) -> None:
    """Write the same bytes to `sink`, piece by piece."""
    sink.write(_head(version))
    pickler = pickle.Pickler(sink, protocol=5)
    if version > BASELINE_VERSION:
        pickler.dispatch_table = reducers
    pickler.dump(message)


_COMPACT_HEAD = MARK + bytes((_COMPACT,))


def _head(version: int) -> bytes:
    return MARK + bytes((_written or version,))


def seal_call(arguments: tuple[Any, ...], version: int) -> bytes:
    """The bytes of a call's arguments. If `version` is not the latest, a last byte says that this
    side knows the latest. It follows the pickle, where earlier releases do not look."""
    return seal(arguments, version=version) + (b"" if version == VERSION else bytes((VERSION,)))


def version_of(sealed: bytes | memoryview) -> int:
    """The highest version that both this release and the writer of a sealed message know."""
    if len(sealed) < 2 or sealed[0] != _MARK:
        return BASELINE_VERSION
    if sealed[1] == _COMPACT:
        return VERSION
    told = sealed[-1] if sealed[-1] != _STOP else 0
    return min(VERSION, max(sealed[1] & 0x7F, told))


def unseal(sealed: Any) -> Any:
    """The message in `sealed`; a `Denied` if there is none. None, a lost message, stays None.
    Raises `WrongVersion` for a version that this release cannot read, and reads nothing then."""
    if sealed is None:
        return None
    if not isinstance(sealed, (bytes, memoryview)) or len(sealed) < 2 or sealed[0] != _MARK:
        return Denied("malformed")
    version = sealed[1]
    if version != _COMPACT and not OLDEST <= version <= VERSION + 1:
        raise WrongVersion(version, VERSION)
    try:
        message = pickle.loads((sealed if len(sealed) < _SHORT else memoryview(sealed))[2:])
        return DECODERS[message[0]](message) if version == _COMPACT else message
    except Exception:  # noqa: BLE001 - forged input raises nearly anything
        return Denied("malformed")


def write_version(version: int | None) -> None:
    """For tests of upgrades: from now on, all messages of this process say that they are of this
    version; None: of the one that they are."""
    global _written
    _written = version


def is_long(value: object) -> bool:
    """Whether a message with this value in it is long."""
    return type(value) is bytes and len(value) >= LONG_MESSAGE_BYTES


class PickleSink:
    """A file for a pickle. Since `write` is a Python function, other threads run in between."""

    def __init__(self) -> None:
        self.pieces: list[bytes] = []

    def write(self, piece: bytes) -> int:
        """Add this piece; its length."""
        self.pieces.append(bytes(piece))
        return len(piece)

    def getvalue(self) -> bytes:
        """All pieces together."""
        return b"".join(self.pieces)


keep_names(__name__)
