"""Decides which ready turn runs next.

Each running turn uses a thread, so the number of running turns is limited. With a fixed limit,
however, a host would deadlock once all its turns were waiting for calls queued behind them. There
is therefore always capacity for some calls, and for the turns that other methods are waiting for.
Those turns also have a limit. If they are stuck at that limit, calls are rejected until the host
makes progress again.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import CALLS

MAX_RUNNING: Final = 1_000
"""The maximum number of concurrently running methods on one host, excluding the reserves."""

RESERVE: Final = 64
"""The size of each of the three reserves beyond `MAX_RUNNING`.

There is one for calls, one for turns that a method is waiting for, and one for the turns of
prioritized actors. A turn leaves the second reserve once it is itself waiting for an actor.
"""

SLOW_GROWTH_FROM: Final = 4 * MAX_RUNNING
"""With this many turns running, the turns that methods are waiting for start one at a time."""

MAX_NESTED: Final = 5 * MAX_RUNNING
"""With this many turns running, even nested turns wait.

Only the reserves for calls and for awaited runs remain available.
"""

REFUSE_AFTER_S: Final = 10.0
"""How long nested turns can be unable to start before nested calls are rejected, newest first."""

WINDOW: Final = 16
"""The maximum number of one tenant's turns that join the queue between two commits."""


@dataclass(slots=True)
class _Window:
    """A tenant's recently `queued` turns, and its other turns waiting `behind` them."""

    queued: list[Turn] = field(default_factory=list)
    behind: deque[Turn] = field(default_factory=deque)


class TenantWindows:
    """Prevents one tenant's burst of runs from filling a host's turn queue and commits.

    A run needs several consecutive commits, and each waits for the previous one. If those commits
    contained thousands of another tenant's turns, the run would take as long as the entire burst.

    Feeds tenants' turns into `queue`, dropping any that are no longer in `ready`.
    """

    def __init__(self, queue: deque[Turn], ready: set[Turn]) -> None:
        self._queue = queue
        self._ready = ready
        self.windows: dict[str, _Window] = {}

    def add(self, turn: Turn, tenant: str) -> None:
        """Add a tenant's turn that is ready to run."""
        window = self.windows.setdefault(tenant, _Window())
        if turn in window.queued:  # a postponed turn must not wait behind its own entry
            self._queue.append(turn)
        else:
            window.behind.append(turn)
            self._fill(window)

    def advance(self) -> None:
        """Replace started turns with waiting ones, now that the outcomes so far have been sent."""
        for tenant, window in list(self.windows.items()):
            window.queued = [turn for turn in window.queued if turn in self._ready]
            self._fill(window)
            if not window.queued:
                del self.windows[tenant]

    def _fill(self, window: _Window) -> None:
        while window.behind and len(window.queued) < WINDOW:
            if (turn := window.behind.popleft()) in self._ready:
                window.queued.append(turn)
                self._queue.append(turn)


class Scheduler:
    """Tracks turns from when they are next in line for their actors until they end.

    A turn for which `must_wait` returns true is postponed until `review` finds that it can run.
    """

    def __init__(self, must_wait: Callable[[Turn], bool]) -> None:
        self._must_wait = must_wait
        # A turn can be in two queues. Its entries are valid only while it is in `ready`.
        self._needed: deque[Turn] = deque()  # the turns that methods wait for
        self._awaited: deque[Turn] = deque()  # other turns of prioritized actors
        self._calls: deque[Turn] = deque()
        self._messages: deque[Turn] = deque()
        # The running turns that started beyond the limit, by reserve.
        self._extra_needed: set[Turn] = set()
        self._extra_awaited: set[Turn] = set()
        self._extra_calls: set[Turn] = set()
        self.ready: set[Turn] = set()
        self.tenants = TenantWindows(self._messages, self.ready)
        self.postponed: dict[Turn, None] = {}
        self.running: dict[Turn, None] = {}
        """The running turns, oldest first."""
        self._any_is_blocked = False
        self._stuck_since: float | None = None

    @property
    def is_full(self) -> bool:
        """Whether the limit on running turns has been reached."""
        return len(self.running) >= MAX_RUNNING

    @property
    def is_crowded(self) -> bool:
        """Whether the number of running turns is at least half of the limit."""
        return 2 * len(self.running) >= MAX_RUNNING

    @property
    def favours_calls(self) -> bool:
        """Whether a new call would start immediately even though other turns cannot."""
        return self.is_full and len(self._calls) + len(self._extra_calls) < RESERVE

    @property
    def startable(self) -> int:
        """The approximate number of turns that can start now. Zero only if none can."""
        if not self.ready or self._next_queue() is None:
            return 0
        return min(len(self.ready), max(MAX_RUNNING - len(self.running), RESERVE // 4))

    def waited_s(self, now: float) -> float:
        """Return how long the oldest ready turn has been waiting."""
        queue = self._oldest_queue() if self.ready else None
        return now - queue[0].began if queue else 0

    def add(self, turn: Turn) -> None:
        """Add a turn that is ready to run."""
        self.ready.add(turn)
        if turn.origin is not None or turn.actor.nested:
            self._needed.append(turn)
        elif turn.kind in CALLS:
            self._calls.append(turn)
        elif turn.actor.tenant:
            self.tenants.add(turn, turn.actor.tenant)
        else:
            self._messages.append(turn)
        if turn.actor.depth:
            self.hurry_awaited(turn)

    def hurry(self, turn: Turn) -> None:
        """Prioritize a turn because a method's call is now waiting behind it."""
        if turn in self.ready:
            self._needed.append(turn)

    def hurry_awaited(self, turn: Turn) -> None:
        """Prioritize a turn because a step or method is waiting for its actor or run."""
        if turn in self.ready and turn.origin is None and not turn.is_awaited:
            turn.is_awaited = True
            self._awaited.append(turn)

    def call_to_refuse(self, now: float) -> Turn | None:
        """Return a nested call to reject if the host is stuck. Call this frequently.

        The call is either ready or queued behind a ready turn.
        """
        if len(self.running) < MAX_NESTED:
            self._stuck_since = None
            return None
        if self._stuck_since is None:
            self._stuck_since = now
        if now - self._stuck_since < REFUSE_AFTER_S:
            return None
        ready = (turn for turn in reversed(self._needed) if turn in self.ready)
        waiting = (each for turn in ready for each in (turn, *turn.actor.queue))
        return next((each for each in waiting if each.origin is not None), None)

    def start(self) -> Turn | None:
        """Start and return the next turn to run, if any."""
        while self.ready and (queue := self._next_queue()):
            is_full = len(self.running) >= MAX_RUNNING
            is_needed = queue is self._needed
            # The latest calls are the deepest, and finishing those frees threads.
            turn = queue.pop() if is_full and is_needed else queue.popleft()
            if turn not in self.ready:  # it was abandoned, or started from another queue
                continue
            self.ready.remove(turn)
            turn.is_awaited = False
            if turn.actor.slot.forgotten:
                continue
            if self._must_wait(turn):
                self.postponed[turn] = None
                continue
            self.running[turn] = None
            if is_full and is_needed:
                self._extra_needed.add(turn)
                self._stuck_since = None
            elif is_full:
                reserve = self._extra_calls if queue is self._calls else self._extra_awaited
                reserve.add(turn)
            return turn
        return None

    def remove(self, turn: Turn) -> None:
        """Remove a turn that ended or was abandoned."""
        if turn in self.running:
            del self.running[turn]
            self._extra_needed.discard(turn)
            self._extra_awaited.discard(turn)
            self._extra_calls.discard(turn)
        else:
            self.ready.discard(turn)
            self.postponed.pop(turn, None)

    def note_blocked(self, is_blocked: Callable[[Turn], bool]) -> None:
        """Update which running turns are waiting for other actors. Call this frequently."""
        self._any_is_blocked = self.is_crowded and any(map(is_blocked, self.running))
        self._extra_needed = {turn for turn in self._extra_needed if not is_blocked(turn)}

    def review(self) -> None:
        """Mark postponed turns as ready if they no longer need to wait."""
        for turn in list(self.postponed):
            # `start` drops the turns of a forgotten slot.
            if turn.actor.slot.forgotten or not self._must_wait(turn):
                del self.postponed[turn]
                self.add(turn)

    def _next_queue(self) -> deque[Turn] | None:
        running = len(self.running)
        oldest = self._oldest_queue()
        if running < MAX_RUNNING:
            # Near the limit, prefer the turns that free other turns' threads.
            return self._needed if self._needed and self._any_is_blocked else oldest
        needed_reserve = RESERVE if running < SLOW_GROWTH_FROM else 1
        if self._needed and len(self._extra_needed) < needed_reserve and running < MAX_NESTED:
            return self._needed
        if self._awaited and len(self._extra_awaited) < RESERVE:
            return self._awaited
        if self._calls and len(self._extra_calls) < RESERVE:
            return self._calls
        return None

    def _oldest_queue(self) -> deque[Turn] | None:
        oldest = None
        for queue in (self._needed, self._awaited, self._calls, self._messages):
            while queue and queue[0] not in self.ready:
                queue.popleft()
            if queue and (oldest is None or queue[0].began < oldest[0].began):
                oldest = queue
        return oldest
