"""Serializes ("seals") messages in a format that adjacent releases can both read.

In version 4 and later, a message is a pickle that identifies types by tags (see `fields`). Version
3 and earlier identify types by the modules they were in as of release 0.2.0 (see `released_names`).

Peers negotiate the highest version that they both support. A caller advertises its latest version,
and the response uses that version if the other side supports it (see `transport.rpc`). Everything
else is written in version 3.

Starting with version 4, the most frequent messages have a shorter form (see `compact`).
"""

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
"""The latest message version that this release supports.

Increase it only for changes that older readers cannot decode, such as a new tag or compact form. A
new method does not need a new version. Neither does a new field in the general form, which older
readers ignore (see `fields`).
"""

OLDEST = 2
"""The earliest version that can be read."""

MARK = b"\xa7"
"""The first byte of a sealed message. The second is its version."""

_COMPACT = VERSION | 0x80
"""The version byte of a message in compact form."""

_MARK, _STOP = MARK[0], pickle.STOP[0]

_MIN_VIEW_BYTES = 4_096
"""Below this size, copying the bytes is faster than creating a view."""

LONG_MESSAGE_BYTES = 1 << 20
"""Messages of at least this size are written with as few copies as possible."""


# -- sealing ---------------------------------------------------------------------------------

_reply_version: ContextVar[int] = ContextVar("message version", default=BASELINE_VERSION)
_forced_version: int | None = None


set_reply_version = _reply_version.set
"""Set the version of the response to the call that this thread or task is serving."""

reply_version = _reply_version.get
"""Return the version set by `set_reply_version`."""


def seal(message: object, long: bool = False, version: int = BASELINE_VERSION) -> bytes:
    """Encode a message.

    With `long`, the contents are copied only once and other threads can run during encoding. This
    is slower for short messages.
    """
    if not long:
        if version <= BASELINE_VERSION:
            return _head(version) + pickle.dumps(message, protocol=5)
        flatten = ENCODERS.get(type(message))
        if (
            flatten is not None
            and _forced_version is None
            and (flat := flatten(message)) is not None
        ):
            return _COMPACT_HEAD + pickle.dumps(flat, 5)
    sink: PickleSink | BytesIO = PickleSink() if long else BytesIO()
    seal_into(sink, message, version)
    return sink.getvalue()


def seal_into(sink: Any, message: object, version: int = BASELINE_VERSION) -> None:
    """Write the bytes that `seal` would return to `sink`, piece by piece."""
    sink.write(_head(version))
    pickler = pickle.Pickler(sink, protocol=5)
    if version > BASELINE_VERSION:
        pickler.dispatch_table = reducers
    pickler.dump(message)


_COMPACT_HEAD = MARK + bytes((_COMPACT,))


def _head(version: int) -> bytes:
    return MARK + bytes((_forced_version or version,))


def seal_call(arguments: tuple[Any, ...], version: int) -> bytes:
    """Encode a call's arguments.

    If `version` is not the latest, a trailing byte advertises the latest version that this side
    supports. The byte follows the pickle, so earlier releases ignore it.
    """
    return seal(arguments, version=version) + (b"" if version == VERSION else bytes((VERSION,)))


def version_of(sealed: bytes | memoryview) -> int:
    """Return the highest version that both this release and the message's sender support."""
    if len(sealed) < 2 or sealed[0] != _MARK:
        return BASELINE_VERSION
    if sealed[1] == _COMPACT:
        return VERSION
    offered = sealed[-1] if sealed[-1] != _STOP else 0
    return min(VERSION, max(sealed[1] & 0x7F, offered))


def unseal(sealed: Any) -> Any:
    """Decode a message.

    Returns `Denied` if the message is malformed. None represents a lost message and is returned
    unchanged.

    Raises:
        WrongVersion: This release cannot read the message's version. Nothing was decoded.
    """
    if sealed is None:
        return None
    if not isinstance(sealed, (bytes, memoryview)) or len(sealed) < 2 or sealed[0] != _MARK:
        return Denied("malformed")
    version = sealed[1]
    if version != _COMPACT and not OLDEST <= version <= VERSION + 1:
        raise WrongVersion(version, VERSION)
    try:
        message = pickle.loads(
            (sealed if len(sealed) < _MIN_VIEW_BYTES else memoryview(sealed))[2:]
        )
        return DECODERS[message[0]](message) if version == _COMPACT else message
    except Exception:  # noqa: BLE001 - forged input can raise almost anything
        return Denied("malformed")


def write_version(version: int | None) -> None:
    """Label this process's subsequent messages with `version`, for upgrade tests.

    Pass None to restore the real labels.
    """
    global _forced_version
    _forced_version = version


def is_long(value: object) -> bool:
    """Return whether a message that contains this value should be sealed with `long`."""
    return type(value) is bytes and len(value) >= LONG_MESSAGE_BYTES


class PickleSink:
    """A file object that collects a pickle in memory.

    Because `write` is a Python function, other threads can run between pieces.
    """

    def __init__(self) -> None:
        self.pieces: list[bytes] = []

    def write(self, piece: bytes) -> int:
        """Append a piece and return its length."""
        self.pieces.append(bytes(piece))
        return len(self.pieces[-1])

    def getvalue(self) -> bytes:
        """Return the concatenated pieces."""
        return b"".join(self.pieces)


keep_names(__name__)
