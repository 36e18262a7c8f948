"""How both ends of a new line prove that they have its key, before either reads a message.

The caller sends `hello`, with a random number. To a stranger, who cannot make a valid one,
the server does not answer. Otherwise it sends `reply`, with a random number of its own, and the
caller sends `confirm`. The random numbers make it useless to repeat what was sent on another line.
"""

from __future__ import annotations

import os
from hashlib import blake2b
from hmac import compare_digest

_MARK = b"paxosray"
"""A line begins with this. Another form of this proof will have another mark."""

KEY_BYTES = 32
_RANDOM = 32
_CODE = 32

HELLO_BYTES = len(_MARK) + _RANDOM + _CODE
REPLY_BYTES = _RANDOM + _CODE
CONFIRM_BYTES = _CODE


def new_key() -> bytes:
    """A random key for the lines of one process."""
    return os.urandom(KEY_BYTES)


class Proof:
    """The part of one end. The caller uses `hello` and `confirm`, the server `reply` and
    `accepts`."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._own = os.urandom(_RANDOM)
        self._other = b""

    def hello(self) -> bytes:
        """What the caller sends first."""
        return _MARK + self._own + self._code(b"hello", self._own)

    def reply(self, hello: bytes) -> bytes | None:
        """The server's answer to `hello`; None if the caller lacks the key."""
        mark, self._other, code = hello[: len(_MARK)], hello[len(_MARK) : -_CODE], hello[-_CODE:]
        if mark != _MARK or not compare_digest(code, self._code(b"hello", self._other)):
            return None
        return self._own + self._code(b"reply", self._other, self._own)

    def confirm(self, reply: bytes) -> bytes | None:
        """What the caller sends after the server's `reply`. None if the server lacks the key."""
        other, code = reply[:_RANDOM], reply[_RANDOM:]
        if not compare_digest(code, self._code(b"reply", self._own, other)):
            return None
        return self._code(b"confirm", self._own, other)

    def accepts(self, confirmation: bytes) -> bool:
        """Whether the caller has the key. Only then may the server read its messages."""
        return compare_digest(confirmation, self._code(b"confirm", self._other, self._own))

    def _code(self, purpose: bytes, *numbers: bytes) -> bytes:
        person = b"line " + purpose
        return blake2b(b"".join(numbers), key=self._key, digest_size=_CODE, person=person).digest()
