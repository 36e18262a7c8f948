"""Errors of the queue. A call that raises one has changed nothing."""

from __future__ import annotations


class ProcessionError(Exception):
    """Base of all errors that this package raises."""


class InvalidSetting(ProcessionError, ValueError):
    """An argument is of the wrong type or out of range; the message names the range."""


class Ended(ProcessionError, RuntimeError):
    """A push after the end of the stream."""


class Full(ProcessionError, RuntimeError):
    """A push beyond a limit; `limit` is a number of nodes, or a weight."""

    def __init__(self, message: str, limit: float) -> None:
        super().__init__(message, limit)
        self.message, self.limit = message, limit

    def __str__(self) -> str:
        return self.message


class Shifted(ProcessionError, RuntimeError):
    """All consumers have passed the node, so that none can start there any more."""


class Destroyed(ProcessionError, RuntimeError):
    """A consumer was used after its `destroy`."""


class TimedOut(ProcessionError, TimeoutError):
    """There was no room in time. The value was not pushed."""
