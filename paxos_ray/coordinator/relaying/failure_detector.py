"""Detects unresponsive citizens, and tells them apart from busy ones, before calls time out.

Ray reports a dead process within milliseconds, but it reports a hung process or a partitioned node
only after seconds, if ever. So when a citizen keeps a call waiting, it is sent a probe, which it
handles on a separate thread. A few other citizens are probed too. In case a long call into C is
holding the citizen's GIL, the detector also connects to a port of the citizen's process, which
responds even then (see `transport.probes`).

A citizen that responds to none of these is suspected, provided that another citizen responds. If no
citizen responds, or if this process was itself starved of CPU, the problem is local and no citizen
is suspected.

The timeout grows with recent response times (`AnswerTimes`) and with false suspicions.

If a citizen responds to probes and stays idle while calls on its line are waiting, its line is
broken.

A citizen that responds but is busy with long-running work is not suspected. Its calls are given
more time, and the other citizens are notified. A citizen that is waiting for its disk reports that,
and is suspected if a majority of the voters have much faster disks.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Any

from ray.exceptions import ActorUnavailableError, RayError

from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.core.patience import Patience
from paxos_ray.retry import spawn
from paxos_ray.system.logs import log
from paxos_ray.transport.probes import process_answers
from paxos_ray.wire.errors import NotAdmitted

QUIET_S = 0.25
"""How long a call can be pending before the citizen is probed, and the interval between probes."""

PROBE_LIMIT_S = 0.4
"""A live citizen responds to a probe within this time."""

QUICK_QUIET_S = 0.06
QUICK_PROBE_LIMIT_S = 0.1
"""Lower bounds for the two times above, used when responses are fast. See `AnswerTimes`."""

BLOCKED_AFTER_S = 0.1
"""If a live process does not respond to a probe within this time, its GIL is held."""

MAX_LONG_WORK_S = 600.0
"""Even a live citizen is suspected once a call takes this long, because it may be stuck."""

LONG_WORK_GRACE_S = 2.0
"""Extra time for calls to a busy citizen. It is probed again well before the time runs out."""

DISK_MEMORY_S = 60.0
"""How long a citizen's longest disk wait is remembered."""

WITNESSES = 6
"""How many other citizens are also probed, round-robin and responsive ones first."""

WINDOW_S = 15.0
"""The longest response time is remembered for between one and two windows of this length."""

OUTAGE_S = 10.0
"""Citizens that return after this long were cut off, which says nothing about their speed."""

TIMEOUT_FACTOR = 4.0
"""Silence becomes suspicious at this multiple of the longest response time."""

POLL_INTERVAL_S = 0.05
STARVED_AFTER_S = 0.15  # a check this late means that this process was starved of CPU


ProbeResult = int | Exception
"""A probe's response, or the error that Ray raised instead.

The response is how many ms the citizen has been busy with one piece of work. A negative number is
the duration of a disk wait.
"""


class AnswerTimes:
    """Tracks recent response times to decide how soon silence is suspicious.

    On an idle machine, responses take a millisecond, so a tenth of a second of silence is
    meaningful. On a busy machine, any process may wait that long for the CPU.

    Only the longest response times in the previous and current windows count. Until a full window
    has passed, `longest_s` stands in for the previous window's maximum. Times are event loop times,
    in seconds.
    """

    def __init__(self, now: float, longest_s: float = float("inf")) -> None:
        self._ends = now + WINDOW_S
        self._last = longest_s
        self._present = 0.0
        self._patience = Patience(QUIET_S + PROBE_LIMIT_S)  # for the upper limits
        self._silent: dict[str, float] = {}  # when each silent citizen was first seen to be so
        self._seen: dict[str, tuple[float, float]] = {}

    def note(self, took_s: float) -> None:
        """Record a response time, or the time that this process waited for the CPU."""
        self._present = max(self._present, took_s)

    def observe(self, members: Iterable[Member], now: float) -> float:
        """Record the durations of calls that finished since the last poll. Returns the longest.

        A citizen that never responds says nothing about the others. However, a suspected citizen
        that responds within the upper limits was merely slow, so its silence counts as a response
        time.
        """
        if now >= self._ends:
            self._ends = now + WINDOW_S
            self._last, self._present = self._present, 0.0
        pending = {}
        silent, longest_s = {}, 0.0
        slow_s = (QUIET_S + PROBE_LIMIT_S) * self._patience.stretch
        for member in members:
            if member.is_slow:  # it must not delay the detection of other failures
                continue
            began = min(member.calls.values(), default=now)
            before, took_s = self._seen.get(member.id, (began, 0.0))
            if not member.able:
                silent[member.id] = self._silent.get(member.id, now)
                if member.id in self._seen and now - before < slow_s:
                    pending[member.id] = before, now - before
                continue
            if len(self._silent) > 1 and now - self._silent.get(member.id, -inf) < OUTAGE_S:
                self._patience.failed(now)
            if before != began:
                longest_s = max(longest_s, took_s)
            if began != now:
                pending[member.id] = began, now - began
        self._seen, self._silent = pending, silent
        self.note(longest_s)
        if self._patience.stretch > 1:  # only a false suspicion starts stretching the limits
            self._patience.succeeded(longest_s, now)
        return longest_s

    def limit(self, min_s: float, max_s: float) -> float:
        """Return the seconds of silence that are suspicious, clamped to the given limits.

        The upper limit grows when several citizens are suspected together and then come back. A
        single slow citizen is better dropped from the majority immediately.
        """
        max_s *= self._patience.stretch
        return min(max_s, max(min_s, TIMEOUT_FACTOR * max(self._last, self._present)))


class FailureDetector:
    """Monitors the citizens that one relay calls.

    Args:
        members: The citizens, by ID.
        suspect: Called once for each unresponsive citizen, with the unanswered probe.
        on_long_work: Called repeatedly for a citizen that is busy with long-running work, with the
            time in ms since the last such call.
        longest_s: See `AnswerTimes`.
        patience: The `Patience` for calls to citizens, which is updated with their outcomes.
        on_disk_wait: Called repeatedly for a citizen that is waiting for its disk, with the wait in
            seconds.
    """

    def __init__(
        self,
        members: Mapping[str, Member],
        suspect: Callable[[Member, Any], None],
        on_long_work: Callable[[Member, int], None] = lambda member, past_ms: None,
        longest_s: float = float("inf"),
        patience: Patience | None = None,
        on_disk_wait: Callable[[Member, float], None] = lambda member, waited_s: None,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._members = members
        self._suspect = suspect
        self._on_long_work = on_long_work
        self._on_disk_wait = on_disk_wait
        self._patience = patience or Patience(QUIET_S, max_stretch=1)
        self._next_witness = 0
        self._starved_at = float("-inf")
        self._times = AnswerTimes(self._loop.time(), longest_s)
        self._closed = False

    async def run(self) -> None:
        """Expire overdue calls and probe citizens with waiting calls, until `close` is called."""
        pause_s = POLL_INTERVAL_S
        while not self._closed:
            due = self._loop.time() + pause_s
            await asyncio.sleep(pause_s)
            pause_s = POLL_INTERVAL_S
            now = self._loop.time()
            if now - due > STARVED_AFTER_S:
                self._starved_at = now
            self._times.note(now - due)
            self._patience.succeeded(self._times.observe(self._members.values(), now), now)
            quiet_s = self._times.limit(QUICK_QUIET_S, QUIET_S)
            for member in list(self._members.values()):
                was_able = member.able
                member.expire(now)
                if was_able and not member.able:
                    self._patience.failed(now)
                if not member.able or member.is_checked:
                    continue
                left_s = _quiet_since(member) + quiet_s - now
                if left_s >= 0:
                    pause_s = min(pause_s, left_s + 0.001)
                else:
                    member.is_checked = True
                    spawn(self._check(member))

    def close(self) -> None:
        """Stop watching."""
        self._closed = True

    async def _check(self, member: Member) -> None:
        """Probe a citizen with a waiting call, then suspect it, give it time or excuse it."""
        began, since = self._loop.time(), _oldest(member)
        limit_s = self._times.limit(QUICK_PROBE_LIMIT_S, PROBE_LIMIT_S)
        port_check = self._loop.create_task(self._check_port(member))
        try:
            probe = self._probe(member)
            others = [self._probe(other) for other in self._witnesses(member)]
            is_alive = await self._is_alive(probe, port_check, limit_s)
            if not is_alive:  # give the others the same time to respond
                await asyncio.sleep(began + limit_s - self._loop.time())
            now = self._loop.time()
            stuck = now - _oldest(member) > MAX_LONG_WORK_S
            others_answer = any(_result_is(other, int) for other in others)
            if is_alive and not stuck:
                if probe.done() and (waited_s := disk_wait_s(probe.result())):
                    self._extend(member, since, now)
                    self._on_disk_wait(member, waited_s)
                elif not probe.done() or (isinstance(result := probe.result(), int) and result > 0):
                    self._extend(member, since, now)
                elif (stretch := self._patience.stretch) > 1 and now - since < QUIET_S * stretch:
                    self._extend(member, since, now)  # it may be reading or storing a large entry
                elif now < member.transfer_until:
                    self._extend(member, since, now)
                else:
                    self._check_line(member, now)
                member.excused_at = now
            elif not stuck and now - member.long_work_at < LONG_WORK_GRACE_S:
                member.excused_at = now  # after long work, it may not have had CPU to respond
            elif self._starved_at < began and (stuck or others_answer):
                if member.able and not self._closed:
                    self._suspect(member, probe)
            else:
                member.excused_at = now
        finally:
            port_check.cancel()
            member.is_checked = False

    def _check_line(self, member: Member, now: float) -> None:
        """Close the line to a citizen that has been both idle and silent for a while.

        One probe is not enough evidence, because it can arrive between the end of long-running work
        and the response.
        """
        line = member.citizen.line
        if line is None:
            return
        if member.idle_since < max(now - line.silent_s, member.long_work_at):
            member.idle_since = now
        elif now - member.idle_since > QUIET_S:
            log.warning("citizen %s responds through Ray but not directly: reconnecting", member.id)
            line.close()
            self._patience.failed(now)

    async def _is_alive(
        self, probe: asyncio.Future[ProbeResult], port_check: asyncio.Future[bool], limit_s: float
    ) -> bool:
        """Return whether the probe or the port check succeeds within `limit_s` seconds.

        An error saying that the citizen is unreachable does not count as a response. Any other
        error does, because it means that the citizen is dead, which is handled elsewhere.
        """
        until = self._loop.time() + limit_s
        await asyncio.wait(
            (probe, port_check), timeout=limit_s, return_when=asyncio.FIRST_COMPLETED
        )
        port_answers = port_check.done() and port_check.result()
        if not probe.done():
            left_s = BLOCKED_AFTER_S if port_answers else max(0.0, until - self._loop.time())
            await asyncio.wait((probe,), timeout=left_s)
        if probe.done():
            return not _result_is(probe, ActorUnavailableError)
        return port_check.done() and port_check.result()

    async def _check_port(self, member: Member) -> bool:
        ray_address = None if member.introduction is None else member.introduction.ray_address
        return ray_address is not None and await process_answers(ray_address, PROBE_LIMIT_S)

    def _extend(self, member: Member, since: float, now: float) -> None:
        """Extend the deadlines of calls to a busy citizen, and call `on_long_work`.

        `since` is when its oldest pending call started.
        """
        since = max(min(since, now), member.long_work_at)  # its calls may have finished
        member.long_work_at = now
        member.extend_deadlines(now + LONG_WORK_GRACE_S)
        self._on_long_work(member, max(0, int(1000 * (now - since))))

    def _witnesses(self, member: Member) -> list[Member]:
        able = [m for m in self._members.values() if m.able and m.introduction is not None]
        others = [other for other in able if other is not member]
        self._next_witness += WITNESSES
        first = self._next_witness % max(1, len(others))
        others = others[first:] + others[:first]
        return sorted(others, key=_quiet_since, reverse=True)[:WITNESSES]

    def _probe(self, member: Member) -> asyncio.Future[ProbeResult]:
        """Return the citizen's pending probe if it is recent, or send a new one."""
        now = self._loop.time()
        began, probe = member.probe or (now, None)
        if probe is None or probe.done() or now - began >= PROBE_LIMIT_S:
            probe = asyncio.ensure_future(send_probe(member))
            member.probe = now, probe
        return probe


def _quiet_since(member: Member) -> float:
    """Return when this citizen started keeping a call waiting without an excuse."""
    return max(_oldest(member), member.excused_at)


def _oldest(member: Member) -> float:
    """Return when the oldest pending call to this citizen started, or infinity if none."""
    return min(member.calls.values(), default=float("inf"))


async def send_probe(member: Member) -> ProbeResult:
    """Probe a citizen and record any disk wait that it reports."""
    result = await _probe_result(member.handle.probe.remote())
    now = asyncio.get_running_loop().time()
    longest_s = recent_disk_wait_s(member, now)
    if disk_wait_s(result) > longest_s / 2:
        member.disk_wait_s = max(longest_s, disk_wait_s(result))
        member.disk_waited_at = now
    return result


def disk_wait_s(result: ProbeResult | None) -> float:
    """Return how long a citizen has been waiting for its disk, according to a probe result."""
    return max(0, -result) / 1000 if isinstance(result, int) else 0.0


def recent_disk_wait_s(member: Member, now: float) -> float:
    """Return the longest disk wait that the citizen reported recently."""
    is_recent = now - member.disk_waited_at < DISK_MEMORY_S + member.disk_wait_s
    return member.disk_wait_s if is_recent else 0.0


async def _probe_result(reference: Any) -> ProbeResult:
    """Return a probe's response, or its error."""
    try:
        answer: int = await reference
    except (RayError, NotAdmitted) as error:
        return error
    return answer


async def error_of(reference: Any) -> Exception | None:
    """Wait for a call to finish. Returns its error, or None if it succeeded."""
    result = await _probe_result(reference)
    return result if isinstance(result, Exception) else None


def _result_is(probe: asyncio.Future[ProbeResult], kind: type) -> bool:
    """Return whether the probe finished with a response or Ray error of this type."""
    return probe.done() and not probe.cancelled() and isinstance(probe.result(), kind)
