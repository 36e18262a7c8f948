"""Mutual authentication: both ends prove they have the key before reading messages.

The caller sends `hello` with a nonce. If it is invalid, the server does not respond. Otherwise, the
server sends `reply` with its own nonce, and the caller sends `confirm`. The nonces prevent replay
attacks that use messages from another line.
"""

import os
from hashlib import blake2b
from hmac import compare_digest

_MARK = b"paxosray"
"""The magic bytes that start a line. A different handshake format would use different bytes."""

KEY_BYTES = 32
_NONCE_BYTES = 32
_MAC_BYTES = 32

HELLO_BYTES = len(_MARK) + _NONCE_BYTES + _MAC_BYTES
REPLY_BYTES = _NONCE_BYTES + _MAC_BYTES
CONFIRM_BYTES = _MAC_BYTES


def new_key() -> bytes:
    """Generate a random key for one process's lines."""
    return os.urandom(KEY_BYTES)


class Handshake:
    """One side of the handshake.

    The caller uses `hello` and `confirm`. The server uses `reply` and `accepts`.
    """

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._nonce = os.urandom(_NONCE_BYTES)
        self._peer_nonce = b""

    def hello(self) -> bytes:
        """Return the caller's first message."""
        return _MARK + self._nonce + self._mac(b"hello", self._nonce)

    def reply(self, hello: bytes) -> bytes | None:
        """Return the server's response to `hello`, or None if the caller does not have the key."""
        mark, mac = hello[: len(_MARK)], hello[-_MAC_BYTES:]
        self._peer_nonce = hello[len(_MARK) : -_MAC_BYTES]
        if mark != _MARK or not compare_digest(mac, self._mac(b"hello", self._peer_nonce)):
            return None
        return self._nonce + self._mac(b"reply", self._peer_nonce, self._nonce)

    def confirm(self, reply: bytes) -> bytes | None:
        """Return the caller's response to `reply`, or None if the server does not have the key."""
        peer_nonce, mac = reply[:_NONCE_BYTES], reply[_NONCE_BYTES:]
        if not compare_digest(mac, self._mac(b"reply", self._nonce, peer_nonce)):
            return None
        return self._mac(b"confirm", self._nonce, peer_nonce)

    def accepts(self, confirmation: bytes) -> bool:
        """Return whether the caller has the key. Only then may the server read its messages."""
        return compare_digest(confirmation, self._mac(b"confirm", self._peer_nonce, self._nonce))

    def _mac(self, purpose: bytes, *nonces: bytes) -> bytes:
        data, person = b"".join(nonces), b"line " + purpose
        return blake2b(data, key=self._key, digest_size=_MAC_BYTES, person=person).digest()
