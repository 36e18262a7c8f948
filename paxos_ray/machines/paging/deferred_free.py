"""Frees large objects incrementally.

Python frees millions of objects in one go, blocking all other threads. A process that cannot afford
that pause hands the objects to a background thread, which frees them piece by piece.
"""

from collections.abc import Callable
from typing import Any, Protocol

_handler: Callable[[Any], None] | None = None


class Large(Protocol):
    """An object that can be freed incrementally, such as `Pages`."""

    def let_go(self) -> bool:
        """Free one piece and return False if there was nothing left."""


def release(large: Large) -> None:
    """Free a large object that is no longer in use."""
    if _handler is not None:
        _handler(large)


def set_release_handler(handler: Callable[[Any], None] | None) -> None:
    """Set the process-wide handler that receives released objects.

    The handler should periodically call each object's `let_go` on a separate thread. With None,
    objects are freed immediately.
    """
    global _handler
    _handler = handler
