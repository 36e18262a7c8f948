"""Queue exceptions. A call that raises one has no effect."""


class ProcessionError(Exception):
    """The base class for all exceptions that this package raises."""


class InvalidSetting(ProcessionError, ValueError):
    """An argument has the wrong type or is out of range. The message gives the valid range."""


class Ended(ProcessionError, RuntimeError):
    """A push was attempted after the end of the stream."""


class Full(ProcessionError, RuntimeError):
    """A push would exceed `limit`, which is a number of nodes or a weight."""

    def __init__(self, message: str, limit: float) -> None:
        super().__init__(message, limit)
        self.message, self.limit = message, limit

    def __str__(self) -> str:
        return self.message


class Shifted(ProcessionError, RuntimeError):
    """All consumers have passed the node, so a consumer can no longer start there."""


class Destroyed(ProcessionError, RuntimeError):
    """A consumer was used after `destroy` was called."""


class TimedOut(ProcessionError, TimeoutError):
    """The wait for capacity timed out. The value was not pushed."""
