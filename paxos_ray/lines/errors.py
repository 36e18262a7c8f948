"""Errors of calls by a line, as bytes."""

from __future__ import annotations

import pickle

from paxos_ray.client.interfaces import CallFailed, ConnectionLost
from paxos_ray.wire.errors import PaxosError


class LineLost(ConnectionLost):
    """The line was closed before the call was answered. Whether it had an effect is unknown."""


def encode_error(error: BaseException) -> bytes:
    """Encode an error that a method has raised. Errors of this package stay as they are, and others
    become a `CallFailed` with their text: the caller may not have their class."""
    if isinstance(error, PaxosError):
        try:
            return pickle.dumps(error)
        except Exception:  # noqa: BLE001 - then the text has to do
            pass
    return pickle.dumps(CallFailed(f"{type(error).__name__}: {error}"))


def decode_error(body: bytes) -> Exception:
    """Decode the result of `encode_error`."""
    try:
        error = pickle.loads(body)
    except Exception:  # noqa: BLE001 - for example, its class is of a later release
        error = None
    return error if isinstance(error, Exception) else CallFailed("an unknown error")
