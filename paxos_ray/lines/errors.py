"""Serialization of errors raised by calls over a line."""

import pickle

from paxos_ray.client.interfaces import CallFailed, ConnectionLost
from paxos_ray.wire.errors import PaxosError


class LineLost(ConnectionLost):
    """The line closed before a response arrived. The call may or may not have taken effect."""


def encode_error(error: BaseException) -> bytes:
    """Encode an exception raised by a method.

    This package's exceptions are preserved. Others become a `CallFailed` containing their message,
    because the caller may not have their class.
    """
    if isinstance(error, PaxosError):
        try:
            return pickle.dumps(error)
        except Exception:  # noqa: BLE001 - fall back to the message
            pass
    return pickle.dumps(CallFailed(f"{type(error).__name__}: {error}"))


def decode_error(body: bytes) -> Exception:
    """Decode the result of `encode_error`."""
    try:
        error = pickle.loads(body)
    except Exception:  # noqa: BLE001 - for example, its class is from a later release
        error = None
    return error if isinstance(error, Exception) else CallFailed("an unknown error")
