"""Detects citizens that do not answer, and distinguishes them from busy ones, before calls time
out.

Ray reports the death of a process within milliseconds. But it reports a process that hangs, or
whose node is cut off, only after seconds or never. So when a citizen keeps a call waiting, it gets
a probe, which it answers on a separate thread. A few other citizens are probed, too. In case a long
call into C holds the citizen's interpreter lock, this process also connects to a port of the
citizen's process, which then still answers (see `transport.probes`).

A citizen that answers none of this is suspected if another one answers. If no citizen answers, or
if this process got no CPU time itself, the fault is here, and none is suspected.

The timeout grows with recent response times (`AnswerTimes`), and with false suspicions.

A citizen that answers, stays idle, and yet keeps calls on its line waiting has lost its line.

A citizen that answers, but is busy with a long piece of work, is not suspected. Calls to it get
more time, and the other citizens are told. One that waits for its disk says so, and is suspected
if the disks of a majority are much faster.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from ray.exceptions import ActorUnavailableError, RayError

from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.core.patience import Patience
from paxos_ray.retry import spawn
from paxos_ray.transport.probes import process_answers
from paxos_ray.wire.errors import NotAdmitted

log = logging.getLogger("paxos_ray")

QUIET_S = 0.25
"""When a call has taken this long, the citizen is probed; and again after each such time."""

PROBE_LIMIT_S = 0.4
"""A citizen that is alive answers a probe within this time."""

QUICK_QUIET_S = 0.06
QUICK_PROBE_LIMIT_S = 0.1
"""The lower bounds of the two times above, for when recent answers were fast, see `AnswerTimes`."""

BLOCKED_AFTER_S = 0.1
"""If a process is alive, but does not answer a probe in this time, its interpreter lock is held."""

MAX_LONG_WORK_S = 600.0
"""A citizen that is alive is suspected when a call has taken this long: it may be stuck."""

LONG_WORK_GRACE_S = 2.0
"""The extra time for calls to a citizen with long work. It is probed again long before its end."""

DISK_MEMORY_S = 60.0
"""For how long a citizen's longest wait for its disk is remembered."""

WITNESSES = 6
"""How many other citizens are probed, too: in turns, beginning with those that answer their
calls."""

WINDOW_S = 15.0
"""The longest answer counts for this time, and up to twice as long."""

TIMEOUT_FACTOR = 4.0
"""Silence is suspicious after this multiple of the longest answer."""

POLL_INTERVAL_S = 0.05
STARVED_AFTER_S = 0.15  # if a check is this much too late, this process itself got no CPU time


ProbeResult = int | Exception
"""The answer to a probe: for how many ms the citizen has been busy with one piece of work; or the
error that Ray has raised instead. A negative number is the time of a wait for its disk."""


class AnswerTimes:
    """How long citizens have taken to answer lately, which says how soon silence is suspicious. On
    a quiet machine answers take a millisecond, so a tenth of a second without one means something.
    On a busy one every process may have to wait that long for the CPU.

    Only the longest answers of the last and the present window count. Until a whole window has
    passed, `longest_s` counts as the longest of the last one. Times are in seconds of the event
    loop's clock."""

    def __init__(self, now: float, longest_s: float = float("inf")) -> None:
        self._ends = now + WINDOW_S
        self._last = longest_s
        self._present = 0.0
        self._patience = Patience(QUIET_S + PROBE_LIMIT_S)  # for the upper limits
        self._silent: set[str] = set()
        self._seen: dict[str, tuple[float, float]] = {}

    def note(self, took_s: float) -> None:
        """Note the duration of an answer, or of this process's wait for the CPU."""
        self._present = max(self._present, took_s)

    def observe(self, members: Iterable[Member], now: float) -> float:
        """Note how long the citizens took for the calls that have ended since the last poll, and
        return the longest time.

        One that does not answer at all says nothing about the others. But one that is suspected,
        and answers within the longest limits, was only slow: its silence counts as an answer."""
        if now >= self._ends:
            self._ends = now + WINDOW_S
            self._last, self._present = self._present, 0.0
        pending = {}
        silent, longest_s = set(), 0.0
        slow_s = (QUIET_S + PROBE_LIMIT_S) * self._patience.stretch
        for member in members:
            if member.is_slow:  # it must not delay the detection of other failures
                continue
            began = min(member.calls.values(), default=now)
            before, took_s = self._seen.get(member.id, (began, 0.0))
            if not member.able:
                silent.add(member.id)
                if member.id in self._seen and now - before < slow_s:
                    pending[member.id] = before, now - before
                continue
            if member.id in self._silent and len(self._silent) > 1:
                self._patience.failed(now)
            if before != began:
                longest_s = max(longest_s, took_s)
            if began != now:
                pending[member.id] = began, now - began
        self._seen, self._silent = pending, silent
        self.note(longest_s)
        if self._patience.stretch > 1:  # only a false suspicion begins a stretch
            self._patience.succeeded(longest_s, now)
        return longest_s

    def limit(self, min_s: float, max_s: float) -> float:
        """After how many seconds silence is suspicious, within these limits. The upper one grows
        when several citizens were suspected together, and come back. A single slow one is better
        left out of the majority at once."""
        max_s *= self._patience.stretch
        return min(max_s, max(min_s, TIMEOUT_FACTOR * max(self._last, self._present)))


class FailureDetector:
    """Watches the citizens that one relay calls.

    `suspect` is called once for each citizen that does not answer, with the unanswered probe.
    `on_long_work` is called repeatedly for a citizen that is busy with long work, with the
    time in ms since the last such call. For `longest_s` see `AnswerTimes`. `patience`, that of the
    calls to citizens, is told how they end. `on_disk_wait` is called repeatedly for a citizen that
    waits for its disk, with that time in seconds."""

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
        """End calls whose time is up, and probe citizens that keep calls waiting, until `close`."""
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
        """Probe a citizen that keeps a call waiting, and suspect, hold or excuse it."""
        began, since = self._loop.time(), _oldest(member)
        limit_s = self._times.limit(QUICK_PROBE_LIMIT_S, PROBE_LIMIT_S)
        port_check = self._loop.create_task(self._check_port(member))
        try:
            probe = self._probe(member)
            others = [self._probe(other) for other in self._witnesses(member)]
            is_alive = await self._is_alive(probe, port_check, limit_s)
            if not is_alive:  # the others get the same time to answer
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
                member.excused_at = now  # after long work, it may have had no CPU time to answer
            elif self._starved_at < began and (stuck or others_answer):
                if member.able and not self._closed:
                    self._suspect(member, probe)
            else:
                member.excused_at = now
        finally:
            port_check.cancel()
            member.is_checked = False

    def _check_line(self, member: Member, now: float) -> None:
        """Close the line to a citizen that is not busy, if it has been idle and silent for a while.
        One probe does not show that: it can come between a long piece of work and its answer."""
        line = member.citizen.line
        if line is None:
            return
        if member.idle_since < max(now - line.silent_s, member.long_work_at):
            member.idle_since = now
        elif now - member.idle_since > QUIET_S:
            log.warning("citizen %s answers through Ray, but not directly: reconnecting", member.id)
            line.close()
            self._patience.failed(now)

    async def _is_alive(
        self, probe: asyncio.Future[ProbeResult], port_check: asyncio.Future[bool], limit_s: float
    ) -> bool:
        """Whether the citizen answers the probe or the port check within `limit_s` seconds.

        An error that says that it cannot be reached is no answer. Another error counts as one: it
        says that the citizen is dead, which is handled elsewhere."""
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
        """Give more time to the calls to a citizen with long work, which has kept one waiting
        since the time `since`, and call `on_long_work`."""
        since = max(min(since, now), member.long_work_at)  # its calls may have ended since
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
        """A probe of this citizen: the present one if it is recent, else a new one."""
        now = self._loop.time()
        began, probe = member.probe or (now, None)
        if probe is None or probe.done() or now - began >= PROBE_LIMIT_S:
            probe = asyncio.ensure_future(send_probe(member))
            member.probe = now, probe
        return probe


def _quiet_since(member: Member) -> float:
    """Since when this citizen has kept a call waiting without an excuse."""
    return max(_oldest(member), member.excused_at)


def _oldest(member: Member) -> float:
    """When the oldest pending call to this citizen began; infinity if there is none."""
    return min(member.calls.values(), default=float("inf"))


async def send_probe(member: Member) -> ProbeResult:
    """Probe a citizen, and note if it waits for its disk."""
    result = await _probe_result(member.handle.probe.remote())
    now = asyncio.get_running_loop().time()
    longest_s = recent_disk_wait_s(member, now)
    if disk_wait_s(result) > longest_s / 2:
        member.disk_wait_s = max(longest_s, disk_wait_s(result))
        member.disk_waited_at = now
    return result


def disk_wait_s(result: ProbeResult | None) -> float:
    """For how long a citizen has been waiting for its disk, by its answer to a probe."""
    return max(0, -result) / 1000 if isinstance(result, int) else 0.0


def recent_disk_wait_s(member: Member, now: float) -> float:
    """The longest wait for its disk that the citizen has reported lately."""
    is_recent = now - member.disk_waited_at < DISK_MEMORY_S + member.disk_wait_s
    return member.disk_wait_s if is_recent else 0.0


async def _probe_result(reference: Any) -> ProbeResult:
    """The answer to a probe, or the error of the call."""
    try:
        answer: int = await reference
    except (RayError, NotAdmitted) as error:
        return error
    return answer


async def error_of(reference: Any) -> Exception | None:
    """Wait until a call has ended. Returns None if it was answered, else the error."""
    result = await _probe_result(reference)
    return result if isinstance(result, Exception) else None


def _result_is(probe: asyncio.Future[ProbeResult], kind: type) -> bool:
    """Whether the answer to the probe, or the error that Ray has raised instead, is of this
    type."""
    return probe.done() and not probe.cancelled() and isinstance(probe.result(), kind)
