"""Numbers the equal calls of a step's attempt, across its checkpoints."""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.durable.calling.waiters import NOT_REFUSED

_SEARCHED_CALLS: Final = 64
"""How many equal calls are searched for a refused one, of which the first may be unanswered."""


class FreeNumber(NamedTuple):
    """The number of a refused call, which the next equal call takes."""

    digest: str
    number: int
    tries: int


@dataclass(slots=True, eq=False)
class NumberedCall:
    """A call's `number` among equal calls, and how many `tries` with that number were refused."""

    number: int
    tries: int = 0
    response: Response[Any] | None = None
    is_unsent: bool = False

    def on_sent(self, response: Response[Any] | None) -> None:
        """Serve as the call's `IdempotencyKey.on_sent`."""
        self.response = response
        self.is_unsent = response is None

    @property
    def is_answered(self) -> bool:
        """Whether the call has ended, even if it was never sent."""
        return self.is_unsent or (self.response is not None and self.response.done())

    @property
    def is_refused(self) -> bool:
        """Whether the call is known to have had no effect. A timeout does not show that."""
        return self.is_unsent or (self.response is not None and self.response.is_refused)


class StepNumbers:
    """Numbers an attempt's equal calls, and reuses the numbers of those that had no effect.

    A refused call leaves its key unused. If the next equal call had another number, a rerun would
    apply the first call, which may now succeed, and would then not know about the second.

    `counts` has the highest number for each subject. Use an instance from one thread at a time.
    """

    __slots__ = ("_open", "_pending", "_reused", "counts")

    def __init__(self, counts: dict[str, int]) -> None:
        self.counts = counts
        self._open: dict[str, list[NumberedCall]] = {}  # the calls that may yet free their number
        self._pending: deque[NumberedCall] = deque()
        self._reused = 0

    def take(self, subject: str) -> NumberedCall:
        """Return the number for a call. Pass its `on_sent` along with the call's key."""
        calls = self._open.setdefault(subject, [])
        while calls and calls[0].is_answered and not calls[0].is_refused:
            del calls[0]
        # A refused call can overtake a `put` that waits, or another thread's call.
        refused = next((each for each in islice(calls, _SEARCHED_CALLS) if each.is_refused), None)
        if refused is not None:
            calls.remove(refused)
            call = NumberedCall(refused.number, refused.tries + 1)
        else:
            self.counts[subject] = self.counts.get(subject, 0) + 1
            call = NumberedCall(self.counts[subject])
        calls.append(call)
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
        self._open.clear()
        for digest, number, tries in free:
            self._open.setdefault(digest, []).append(NumberedCall(number, tries, is_unsent=True))

    def close(self) -> None:
        """Drop the responses. Their errors refer to the step's context, through its frames."""
        self._open.clear()
        self._pending.clear()
