"""When each object has something to do next."""

from __future__ import annotations

from heapq import heapify, heappop, heappush


class Alarms:
    """The stamps (ms of log time) at which objects are due, by their names."""

    __slots__ = ("_heap", "due")

    def __init__(self) -> None:
        self.due: dict[str, int | None] = {}
        """Of each object that can be due: when it is next, or None."""
        self._heap: list[tuple[int, str]] = []  # entries that differ from `due` are out of date

    def __bool__(self) -> bool:
        return bool(self._heap)

    def set(self, name: str, due: int | None) -> None:
        """Note when the object is due next."""
        if self.due.get(name) != due or name not in self.due:
            self.due[name] = due
            if due is not None:
                heappush(self._heap, (due, name))
                if len(self._heap) > 64 + 2 * len(self.due):
                    self._heap = [(at, each) for each, at in self.due.items() if at is not None]
                    heapify(self._heap)

    def next(self) -> int | None:
        """The least stamp at which an object is due, or None."""
        while self._heap:
            due, name = self._heap[0]
            if self.due.get(name) == due:
                return due
            heappop(self._heap)
        return None

    def pop(self) -> str:
        """The object that `next` has found. It is not due any more until `set` is called."""
        name = heappop(self._heap)[1]
        self.due[name] = None
        return name
