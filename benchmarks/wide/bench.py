"""The island that the rows use."""

from functools import cached_property
from itertools import count
from time import sleep
from typing import Any

from benchmarks.wide.subjects import Shelf

_POLL_S = 0.005


class Bench:
    """An island, and the things on it that several rows share. Each is created on first use."""

    def __init__(self, island: Any) -> None:
        self.island = island
        self._numbers = count()

    def new_name(self) -> str:
        """Return a name or key that has not been used yet."""
        return f"n{next(self._numbers)}"

    @cached_property
    def shelves(self) -> Any:
        """The group of `Shelf` actors."""
        return self.island.actors("shelves", Shelf, hosts=1, state_bytes=8 << 20)

    def new_shelf(self) -> Any:
        """Return an actor that has not been used yet."""
        return self.shelves[self.new_name()]

    def await_messages(self) -> None:
        """Wait until the shelves have handled all of their messages."""
        while self.shelves.status().waiting:
            sleep(_POLL_S)
