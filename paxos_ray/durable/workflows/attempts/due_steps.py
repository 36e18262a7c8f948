"""The steps of a loaded run that await their next attempt. Part of `Execution`."""

import heapq
from collections.abc import Iterator
from itertools import count

from paxos_ray.durable.workflows.steps import Step


class DueSteps:
    """A priority queue of steps, ordered by `due_ms` and then by insertion.

    Cancelled steps are not removed, because searching a heap is slow. They are skipped when they
    reach the top.
    """

    def __init__(self) -> None:
        self._heap: list[tuple[int, int, Step]] = []
        self._numbers = count()

    def add(self, step: Step) -> None:
        """Add a step."""
        heapq.heappush(self._heap, (step.due_ms, next(self._numbers), step))

    def first(self) -> Step | None:
        """Return the next due step that the method is still waiting for."""
        while self._heap:
            _, _, step = self._heap[0]
            if not step.future.done():
                return step
            heapq.heappop(self._heap)
        return None

    def take(self, now_ms: int) -> Iterator[Step]:
        """Remove and yield the steps that are due."""
        while self._heap and (step := self.first()) is not None and step.due_ms <= now_ms:
            heapq.heappop(self._heap)
            yield step
