"""Frees large objects that are no longer needed, in pieces.

Python frees millions of objects in one go, while no other thread runs. A process whose other
threads must not wait hands them to a thread that frees them in pieces.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

_handler: Callable[[Any], None] | None = None


class Large(Protocol):
    """An object that can be freed in pieces, such as `Pages`."""

    def let_go(self) -> bool:
        """Remove a piece. Returns False if there was none."""
        ...


def release(large: Large) -> None:
    """Free a large object that nothing uses any more."""
    if _handler is not None:
        _handler(large)


def set_release_handler(handler: Callable[[Any], None] | None) -> None:
    """From now on pass all released objects of this process to `handler`, which should call
    `let_go` of each from time to time in a thread of its own. None: free them at once."""
    global _handler
    _handler = handler
