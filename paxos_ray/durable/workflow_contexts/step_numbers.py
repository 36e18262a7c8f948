"""Numbers the equal calls of a step's attempt, across its checkpoints."""

from collections import deque
from collections.abc import Iterable
from itertools import islice
from typing import Final, NamedTuple

from paxos_ray.durable.calling.call_keys import CallNumbers, NumberedCall
from paxos_ray.durable.calling.waiters import NOT_REFUSED

_SEARCHED_CALLS: Final = 64
"""How many equal calls are searched for a refused one, of which the first may be unanswered."""


class FreeNumber(NamedTuple):
    """The number of a refused call, which the next equal call takes."""

    digest: str
    number: int
    tries: int


class StepNumbers(CallNumbers):
    """Adds to `CallNumbers` what a long attempt with threads and checkpoints needs."""

    __slots__ = ("_pending", "_reused")

    def __init__(self, counts: dict[str, int]) -> None:
        super().__init__(counts)
        self._pending: deque[NumberedCall] = deque()
        self._reused = 0

    def take(self, subject: str) -> NumberedCall:
        """See `CallNumbers.take`."""
        calls = self._open.get(subject, [])
        for index, earlier in enumerate(islice(calls, _SEARCHED_CALLS)):
            if earlier.is_refused:  # it can overtake a `put` that waits, or another thread's call
                calls.insert(0, calls.pop(index))
                break
        call = super().take(subject)
        self._reused += call.tries > 0
        self._drop_results()
        self._pending.append(call)
        return call

    def give_back(self, subject: str, call: NumberedCall) -> None:
        """Take back the number of a call that gets no key, leaving no trace if possible."""
        call.on_sent(None)
        calls = self._open.get(subject, [])
        if calls and calls[-1] is call and not call.tries and self.counts[subject] == call.number:
            calls.pop()
            self.counts[subject] -= 1
            if call.number == 1:
                del self.counts[subject], self._open[subject]

    def _drop_results(self) -> None:
        """Let go of two responses, if they have arrived, because results can be large."""
        for _ in range(min(2, len(self._pending))):
            call = self._pending.popleft()
            if call.response is not None and call.response.done():
                if not call.is_refused:
                    call.on_sent(NOT_REFUSED)
            elif not call.is_unsent:
                self._pending.append(call)

    def total(self) -> int:
        """Return how many calls have taken a number. Thread-safe."""
        return sum(self.counts.copy().values()) + self._reused

    def free(self) -> list[FreeNumber]:
        """Return the numbers that are known to be free."""
        return [
            FreeNumber(digest, call.number, call.tries)
            for digest, calls in self._open.items()
            for call in calls
            if call.is_refused
        ]

    def resume(self, free: Iterable[FreeNumber]) -> None:
        """Reuse only these earlier numbers, as an attempt that starts at this point would."""
        self.forget()
        for digest, number, tries in free:
            self._open.setdefault(digest, []).append(NumberedCall(number, tries, is_unsent=True))

    def close(self) -> None:
        """Drop the responses. Their errors refer to the step's context, through its frames."""
        self.forget()
        self._pending.clear()
