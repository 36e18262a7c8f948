"""Fetches events from the citizens for all of a client's watches.

If a citizen is lost, the reader fails over to another. It keeps at most one call in flight per
citizen, which long-polls for all watches.

Each response states where its events start and end, so that late and duplicate responses can be
distinguished from ones that leave a gap.

A reader's first choice is a citizen in the majority, because the others receive the log in batches,
tens of milliseconds later. It falls back to another citizen if a call fails or the first choice has
trimmed the events, which a burst of work can cause. It therefore retries its first choice later,
with exponential backoff.
"""

import asyncio
import random
import uuid
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Protocol

from paxos_ray.client.citizen_directory import CitizenDirectory, result_of
from paxos_ray.client.event_loop import Waker, in_thread, shared_loop
from paxos_ray.client.interfaces import Link, ProcessEnded
from paxos_ray.client.streams.cursor import MAX_RETRY_DELAY_S, RETRY_DELAY_S
from paxos_ray.client.streams.event_buffer import EventBuffer, group_buffers
from paxos_ray.core.patience import Patience
from paxos_ray.core.position import Position
from paxos_ray.machines.replica.event_buffer import ABSENT, AVAILABLE, GONE, FoundEvents
from paxos_ray.retry import Backoff, spawn
from paxos_ray.system import real_time
from paxos_ray.wire import calls
from paxos_ray.wire.calls import Call
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.errors import EventsGone, NotAdmitted, shut_down_error
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.messages import ClientAnswer

LONG_POLL_S = 2.0
"""How long a citizen waits for new events before it responds."""

_UNTRUSTED_POLL_S = 0.25  # the poll time until the starting position is known to be in the log
_SHORT_POLL_S = 0.005  # the poll time for a watch whose timeout has expired
_ANSWER_TIMEOUT_S = 1.0  # the initial allowance for a late response
_CALM_S = 10.0  # the allowance shrinks again once responses have been on time for this long
_STALLED_S = 3.0  # a citizen with no new entries for this long may be partitioned
_CHECK_INTERVAL_S = 0.5
_RETURN_DELAYS_S = 2.0, 300.0  # initial and maximum delay before retrying the first choice


class EventSource(Protocol):
    """The parts of a `Client` that an `EventReader` needs."""

    link: Link

    @property
    def is_frozen(self) -> bool:
        """See `Client.freeze`."""

    @property
    def closed_by(self) -> Exception | None:
        """See `Client.closed_by`."""

    def follow(self) -> bool:
        """See `Client.follow`."""

    def locate(
        self, done: Callable[[ClientAnswer], None], failed: Callable[[Exception], None]
    ) -> None:
        """See `Client.locate`."""


class WatchPoll:
    """An in-flight poll and the buffers that it serves.

    If `short` is true, the citizen responds promptly, with or without events.
    """

    def __init__(self, buffers: Sequence[EventBuffer]) -> None:
        self.buffers = set(buffers)
        self.groups = group_buffers(buffers)
        self.short = any(buffer.behind for buffer in buffers)

    def serves(self, buffers: Sequence[EventBuffer]) -> bool:
        """Return whether this poll covers all of `buffers` and returns soon enough for each."""
        return all(
            buffer in self.buffers and (self.short or not buffer.behind) for buffer in buffers
        )


class EventReader:
    """Reads the events for all of a client's watches.

    `add` and `wake` can be called from any thread. Everything else runs on the clients' event loop.
    """

    def __init__(self, client: EventSource) -> None:
        self._client = client
        self._id = uuid.uuid4().hex
        self._loop = shared_loop()
        self.wake = Waker(self._loop, self._dispatch)
        """Schedules a check of all buffers. Call it when a buffer's state changes."""
        self.prefers_leader = False
        """Whether to poll the leader, which has events first.

        Otherwise, the reader polls the rest of the majority, which has them one round later,
        because the leader is the busiest citizen.
        """
        self._buffers: list[EventBuffer] = []
        self._timer: asyncio.TimerHandle | None = None
        self._polls: dict[str, WatchPoll] = {}
        self._citizens: tuple[str, ...] = ()
        self._first_choice: Sequence[str] = ()
        self._government = 0  # the number of the government that these citizens were chosen from
        self._directory = CitizenDirectory(client.link)
        self._preferred: str | None = None  # the citizen to call if possible
        self._unchanged: dict[str, tuple[Position, float]] = {}  # last position, and since when
        self._outdated = False  # whether to look up the current citizens and choose again
        self._finding = False
        self._locating = False
        self._not_before = 0.0
        self._patience = Patience(_ANSWER_TIMEOUT_S + LONG_POLL_S, max_memory=_CALM_S)
        self._backoff = Backoff(RETRY_DELAY_S, MAX_RETRY_DELAY_S)
        self._return_backoff = Backoff(*_RETURN_DELAYS_S)
        self._return_at: float | None = None  # when to try the first choice again

    def add(self, buffer: EventBuffer) -> None:
        """Fetch events for this buffer until it is closed."""
        buffer.on_room = self.wake
        closed_by = self._client.closed_by
        if closed_by is None:
            self._loop.call_soon_threadsafe(self._add, buffer)
        else:
            _end([buffer], closed_by)

    def orphan(self, error: Exception) -> None:
        """See `Client.orphan`."""
        _end(self._buffers, error)

    # -- in the event loop --------------------------------------------------------------------

    def _add(self, buffer: EventBuffer) -> None:
        self._buffers.append(buffer)
        self.wake.from_loop()  # coalesces new watches, since each poll lists all of them

    def _dispatch(self) -> None:
        """Start all polls that can be started now, and set the timer."""
        if self._timer is not None:
            self._timer.cancel()
        self._buffers = [buffer for buffer in self._buffers if not buffer.over]
        if not self._buffers or self._client.is_frozen:
            return
        closed_by = self._client.closed_by
        if closed_by is not None:
            _end(self._buffers, closed_by)
        elif not self._client.link.known.is_set():
            self._back_off()
        else:
            if self._outdated and not self._finding:
                self._find_citizens()
            if self._not_before <= real_time.monotonic():
                self._call_citizens()
        pause_s = self._not_before - real_time.monotonic()
        self._timer = self._loop.call_later(
            pause_s if pause_s > 0 else _CHECK_INTERVAL_S, self._dispatch
        )

    def _call_citizens(self) -> None:
        new = [buffer for buffer in self._buffers if buffer.reached is None]
        if new and not self._locating:
            self._locate(new, EventBuffer.begin)
        by_citizen: dict[str, list[EventBuffer]] = {}
        for buffer in self._buffers:
            if buffer.reached is not None and buffer.room:
                if buffer.citizen is None:
                    self._assign(buffer)
                if buffer.citizen is not None:
                    by_citizen.setdefault(buffer.citizen, []).append(buffer)
        for id, buffers in by_citizen.items():
            poll = self._polls.get(id)
            if poll is None or not poll.serves(buffers):
                # Response size is limited, so vary which buffer comes first.
                first = random.randrange(len(buffers))
                poll = self._polls[id] = WatchPoll(buffers[first:] + buffers[:first])
                self._start(self._poll(id, poll))

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` in a task. Its errors are raised in the watches."""

        async def run() -> None:
            try:
                await work
            except Exception as error:  # noqa: BLE001 - see above
                _end(self._buffers, error)
            self._dispatch()

        spawn(run())

    # -- calls --------------------------------------------------------------------------------

    async def _poll(self, id: str, poll: WatchPoll) -> None:
        wait_s = (
            LONG_POLL_S if all(buffer.trusted for buffer in poll.buffers) else _UNTRUSTED_POLL_S
        )
        if poll.short:
            wait_s = _SHORT_POLL_S
        call = calls.watch(
            self._id, seal([tuple(group.request()) for group in poll.groups]), wait_s
        )
        began, limit_s = real_time.monotonic(), wait_s + _ANSWER_TIMEOUT_S * self._patience.stretch
        try:
            result = await self._directory.result_of(id, call, limit_s=limit_s)
            now = real_time.monotonic()
            self._patience.succeeded(now - began - wait_s, now)
        except NotAdmitted:
            raise
        except Exception as error:  # noqa: BLE001 - another citizen is tried
            if isinstance(error, TimeoutError):
                self._patience.failed(real_time.monotonic())
            result = None
        is_current = self._polls.get(id) is poll  # else it was replaced or abandoned
        if is_current:
            del self._polls[id]
        if result is not None:
            self._answered(
                id, poll, [from_fields(FoundEvents, fields) for fields in unseal(result)]
            )
        elif is_current:
            self._avoid(id)

    def _answered(self, id: str, poll: WatchPoll, found: Sequence[FoundEvents]) -> None:
        """Process a citizen's response to a poll, which has one result per group."""
        idle, untrusted = True, []
        for group, answer in zip(poll.groups, found, strict=True):
            if answer.verdict == AVAILABLE:
                for buffer in group.buffers:
                    buffer.search.found()
                    buffer.trusted = True
                group.put(answer)
                idle = idle and not answer.events
            elif answer.verdict == ABSENT:
                self._avoid(id)
                return
            elif answer.verdict == GONE:
                idle = False
                for buffer in group.buffers:
                    if group.since == buffer.reached and buffer.citizen == id:
                        buffer.search.trimmed(id, answer.earliest)
                        buffer.citizen = None
            else:
                untrusted += [buffer for buffer in group.buffers if not buffer.trusted]
        self._backoff.reset()
        if untrusted and not self._locating:
            self._locate(untrusted, EventBuffer.check)
        upto, now = max(answer.upto for answer in found), real_time.monotonic()
        if self.prefers_leader and upto.government > self._government:
            self._outdated = True
        self._plan_return(id, now)
        before, since_s = self._unchanged.get(id, (None, now))
        if not idle or before != upto:
            self._unchanged[id] = upto, now
        elif now - since_s > _STALLED_S:
            self._unchanged[id] = upto, now
            self._start(self._check_progress(id, upto))

    def _plan_return(self, id: str, now: float) -> None:
        """If the citizen that responded is only a fallback, schedule `_find` to switch away."""
        if id in self._first_choice or not self._first_choice:
            self._return_backoff.reset()
        elif self._return_at is None:
            self._return_at = now + self._return_backoff.next_s()
        elif now >= self._return_at:
            self._return_at = None
            self._outdated = True

    async def _check_progress(self, id: str, upto: Position) -> None:
        """Check whether a citizen with no recent events or entries is cut off from the leader."""
        holders = await self._ask_coordinator(calls.holders(upto, id, 0.0))
        if holders and id not in holders:
            self._avoid(id)

    async def _ask_coordinator[R](self, call: Call[R]) -> R | None:
        """Call the coordinator, or else an acting deputy. Returns None if neither responds.

        Raises `NotAdmitted`, or `IslandShutDown` if the coordinator has exited without a successor.
        """
        link, limit_s = self._client.link, _ANSWER_TIMEOUT_S * self._patience.stretch
        try:
            return await result_of(link.coordinator, call, limit_s=limit_s)
        except ProcessEnded:
            if not await in_thread(self._client.follow):
                raise shut_down_error(link.island) from None
        except Exception as error:
            if isinstance(error, NotAdmitted):
                raise
        return await link.ask_deputy(call, limit_s=_ANSWER_TIMEOUT_S)

    def _locate(
        self, buffers: list[EventBuffer], then: Callable[[EventBuffer, Position], None]
    ) -> None:
        """Ask the leader for the end of the log, and pass it to `then` with each buffer."""

        def done(answer: ClientAnswer) -> None:
            self._locating = False
            for buffer in buffers:
                then(buffer, answer.position)
            self.wake()

        def failed(_: Exception) -> None:
            self._locating = False
            self._back_off()
            self.wake()

        self._locating = True
        self._client.locate(done, failed)

    # -- choosing citizens ---------------------------------------------------------------------

    def _assign(self, buffer: EventBuffer) -> None:
        """Choose a citizen for a buffer, preferably the one that the other buffers use."""
        candidates = self._candidates(buffer)
        if candidates:
            self._choose(buffer, candidates)
        elif not self._finding:
            self._find_citizens()

    def _candidates(self, buffer: EventBuffer) -> list[str]:
        """Return the known citizens that may have the buffer's next events."""
        return buffer.search.candidates(self._directory.available(self._citizens))

    def _choose(self, buffer: EventBuffer, available: list[str]) -> None:
        buffer.citizen = self._preferred
        if self._preferred not in available:
            buffer.citizen = random.choice(
                [id for id in available if id in self._first_choice] or available
            )
        if not buffer.search.active:
            self._preferred = buffer.citizen

    def _find_citizens(self) -> None:
        self._finding, self._outdated = True, False
        self._start(self._find())

    async def _find(self) -> None:
        """Look up the current citizens and continue any searches for trimmed events."""
        try:
            progress = await self._ask_coordinator(calls.progress())
            government = None if progress is None else progress.government
            if government is not None:
                majority, self._government = government.majority, government.position.government
                self._first_choice = majority[:1] if self.prefers_leader else majority[1:]
                self._citizens = (*government.parliament, *government.constituents)
                if self._directory.available(self._first_choice):
                    self._leave_fallbacks()
            else:
                self._citizens = await self._directory.ids()
            if not self._directory.available(self._citizens):
                self._back_off()
            if any(buffer.search.active for buffer in self._buffers):
                self._search(await self._directory.ids())
        finally:
            self._finding = False

    def _leave_fallbacks(self) -> None:
        """Unassign buffers from fallback citizens, unless they are searching for trimmed events."""
        if self._preferred not in self._first_choice:
            self._preferred = None
        for buffer in self._buffers:
            if buffer.citizen not in self._first_choice and not buffer.search.active:
                buffer.citizen = None

    def _search(self, all_ids: Sequence[str]) -> None:
        """Try other citizens for buffers whose next events every known citizen has trimmed.

        Buffers with no candidates left fail with `EventsGone`.
        """
        for buffer in self._buffers:
            if not buffer.search.active or buffer.citizen is not None or self._candidates(buffer):
                continue
            available = self._directory.available(buffer.search.candidates(all_ids))
            if buffer.search.exhausted(all_ids):
                assert buffer.reached is not None, "a request needs a position"
                buffer.end(EventsGone(buffer.reached, buffer.search.earliest))
            elif available:
                self._choose(buffer, available)
            else:
                self._back_off()

    def _avoid(self, id: str) -> None:
        """Do not call this citizen for a while."""
        self._directory.drop(id)
        self._polls.pop(id, None)
        self._unchanged.pop(id, None)
        self._outdated = True
        if self._preferred == id:
            self._preferred = None
        for buffer in self._buffers:
            if buffer.citizen == id:
                buffer.citizen = None

    def _back_off(self) -> None:
        """Delay the next call, with exponential backoff until a citizen responds."""
        self._not_before = real_time.monotonic() + self._backoff.next_s()


def _end(buffers: Sequence[EventBuffer], error: Exception) -> None:
    """End the watches with `error`."""
    for buffer in buffers:
        buffer.end(error)
