"""How both ends of a new line prove that they have its key, before either reads a message.

The caller sends `hello`, with a nonce. The server does not answer a stranger, whose `hello` is
invalid. Otherwise it sends `reply`, with a nonce of its own, and the caller sends `confirm`. The
nonces make it useless to replay the messages of another line.
"""

from __future__ import annotations

import os
from hashlib import blake2b
from hmac import compare_digest

_MARK = b"paxosray"
"""A line begins with this. Another form of the handshake will have another mark."""

KEY_BYTES = 32
_NONCE_BYTES = 32
_MAC_BYTES = 32

HELLO_BYTES = len(_MARK) + _NONCE_BYTES + _MAC_BYTES
REPLY_BYTES = _NONCE_BYTES + _MAC_BYTES
CONFIRM_BYTES = _MAC_BYTES


def new_key() -> bytes:
    """A random key for the lines of one process."""
    return os.urandom(KEY_BYTES)


class Handshake:
    """One end's part of the handshake. The caller uses `hello` and `confirm`, the server `reply`
    and `accepts`."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._nonce = os.urandom(_NONCE_BYTES)
        self._peer_nonce = b""

    def hello(self) -> bytes:
        """The caller's first message."""
        return _MARK + self._nonce + self._mac(b"hello", self._nonce)

    def reply(self, hello: bytes) -> bytes | None:
        """The server's answer to `hello`; None if the caller lacks the key."""
        mark, mac = hello[: len(_MARK)], hello[-_MAC_BYTES:]
        self._peer_nonce = hello[len(_MARK) : -_MAC_BYTES]
        if mark != _MARK or not compare_digest(mac, self._mac(b"hello", self._peer_nonce)):
            return None
        return self._nonce + self._mac(b"reply", self._peer_nonce, self._nonce)

    def confirm(self, reply: bytes) -> bytes | None:
        """The caller's answer to the server's `reply`. None if the server lacks the key."""
        peer_nonce, mac = reply[:_NONCE_BYTES], reply[_NONCE_BYTES:]
        if not compare_digest(mac, self._mac(b"reply", self._nonce, peer_nonce)):
            return None
        return self._mac(b"confirm", self._nonce, peer_nonce)

    def accepts(self, confirmation: bytes) -> bool:
        """Whether the caller has the key. Only then may the server read its messages."""
        return compare_digest(confirmation, self._mac(b"confirm", self._peer_nonce, self._nonce))

    def _mac(self, purpose: bytes, *nonces: bytes) -> bytes:
        data, person = b"".join(nonces), b"line " + purpose
        return blake2b(data, key=self._key, digest_size=_MAC_BYTES, person=person).digest()
