"""Computes the times of a host's schedules, and warns about skipped times and duplicates."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import Context
from datetime import UTC, datetime
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.home import home
from paxos_ray.durable.calling.large_values import read_patiently
from paxos_ray.durable.calling.waiters import Waiter
from paxos_ray.durable.data.cron import Cron, Plan, is_outdated, latest_times, plan_next
from paxos_ray.durable.data.effects import ActiveTimer, TimerOrder
from paxos_ray.durable.runtime.diagnostics.notices import Notices
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.answers import ListedTimer, TimerCall
from paxos_ray.machines.actors.schema.cron_rows import MAX_SKIPPED, Question
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.schema.rows import parser_of
from paxos_ray.machines.classes.call_digest import equality_digest
from paxos_ray.machines.classes.running_method import outside_workflow
from paxos_ray.machines.errors import format_error
from paxos_ray.retry import Deadline, spawn
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument, PaxosError

MAX_WARNINGS: Final = 20
"""The maximum warnings per interval. After downtime, thousands of schedules may skip a time."""

_WARNING_INTERVAL_S: Final = 60.0


class ScheduleReader:
    """Reads and digests the arguments of a group's schedules. Implements `StoredSchedules`."""

    def __init__(
        self, client: Client, group: str, code: ActorClass, warn: Callable[[str], None]
    ) -> None:
        self._client = client
        self._group = group
        self._code = code
        self._warn = warn
        self._reported_methods: set[str] = set()

    def read_payloads(self, key: str) -> dict[int, bytes]:
        """See `StoredSchedules`. Blocks while the island is unavailable."""
        payloads: dict[int, bytes] = {}
        while page := self._read_page(key, first_id=max(payloads, default=0) + 1):
            payloads |= {timer.id: timer.payload for timer in page}
        return payloads

    def _read_page(self, key: str, first_id: int) -> list[TimerCall]:
        query = query_of(self._group, Store.wall_timer_calls, key, first_id)
        with outside_workflow():
            page = read_patiently(self._client, query)
        return list(map(parser_of(TimerCall), page))

    def digest_arguments(self, payload: bytes) -> bytes:
        """See `StoredSchedules`."""
        try:
            with home.set(self._client):
                return equality_digest(*self._code.arguments(payload))
        except Exception:  # noqa: BLE001 - such arguments are equal only if their pickles are
            return payload

    def report_duplicates(self, key: str, method: str, names: list[str]) -> None:
        """See `StoredSchedules`. Names one actor per method, because warnings are limited."""
        if method in self._reported_methods:
            return
        self._reported_methods.add(method)
        kept, duplicate, *_ = names
        self._warn(
            f"{self._group}[{decode_key(key)!r}] has {len(names)} equal schedules for {method}, "
            f"which an earlier release added, and all of them fire. Keep {kept!r} and cancel the "
            f"others, as in context().cancel({duplicate!r}). Other actors may have duplicates "
            "too: inspect lists their timers"
        )


class SchedulePlanner:
    """The `Planner` for a host of `group`."""

    def __init__(self, client: Client, group: str, notices: Notices) -> None:
        self._client = client
        self._group = group
        self._notices = notices
        self._warnings = 0
        self._interval_end = Deadline(0)

    def plan(self, key: str, name: str, question: Question, fired_ms: int | None) -> Plan | None:
        """See `Planner`. This node may be missing a time zone that another one had."""
        try:
            cron = Cron.unpack(question.cron)
            plan = plan_next(cron, fired_ms, question.after_ms)
            if plan.skipped_ms and fired_ms is not None:
                self._report_skipped(key, name, cron, cron.next_ms(fired_ms), plan.skipped_ms[-1])
        except Exception as error:  # noqa: BLE001 - one schedule must not stop the host
            self._notices.alarm_soon(f"a schedule waits for its next time: {format_error(error)}")
            return None
        return plan

    def is_outdated(self, packed: bytes, time_ms: int) -> bool:
        """See `Planner`."""
        now_ms = self._client.link.hosts.now_ms()
        try:
            return is_outdated(Cron.unpack(packed), time_ms, now_ms)
        except InvalidArgument:  # a missing time zone, for which `plan` raises an alarm
            return False

    def report_outdated(self, key: str, name: str, packed: bytes, time_ms: int) -> None:
        """See `Planner`."""
        self._report_skipped(key, name, Cron.unpack(packed), time_ms, time_ms)

    def drop_missed(self, key: str, name: str, question: Question, after_ms: int) -> Sequence[int]:
        """See `Planner`."""
        cron = Cron.unpack(question.cron)
        try:
            times_ms = latest_times(cron, after_ms, question.after_ms, MAX_SKIPPED)
        except InvalidArgument:  # a missing time zone, for which `plan` has raised an alarm
            return ()
        if times_ms:
            self.report_dropped(key, name, cron.next_ms(after_ms), times_ms[-1])
        return times_ms

    def report_dropped(self, key: str, name: str, first_ms: int, last_ms: int) -> None:
        """See `Planner`."""
        self._warn(
            f"the schedule {name!r} of {self._actor(key)} skipped "
            f"{_format_times(first_ms, last_ms)} UTC because it was replaced before it caught up"
        )

    def check_duplicates(
        self, key: str, added: Sequence[TimerOrder], timers: Mapping[str, ActiveTimer]
    ) -> None:
        """See `Planner`."""
        shared_loop().call_soon_threadsafe(
            lambda: spawn(self._check_duplicates(key, added, timers)), context=Context()
        )

    async def _check_duplicates(
        self, key: str, added: Sequence[TimerOrder], timers: Mapping[str, ActiveTimer]
    ) -> None:
        """Warn if a new schedule makes the same call as an existing one.

        An actor keeps only a combined digest of each schedule's expression and call, so this reads
        the expressions from the store and tries each one with the new call.
        """
        try:
            found = await Waiter(self._client).reader(self._group)(Store.inspect, key)
        except PaxosError:
            return
        for fields, packed in zip(found["timers"], found["crons"], strict=True):
            name = parser_of(ListedTimer)(fields).name
            if packed is None or name not in timers:
                continue
            for order in added:
                is_same_call = order._replace(cron=packed).repeats == timers[name].repeats
                if is_same_call and name != order.name:
                    self._warn(
                        f"{self._actor(key)} added the unnamed schedule "
                        f"{Cron.unpack(order.cron).expression!r} for {order.method}, which already "
                        f"has the schedule {Cron.unpack(packed).expression!r} with the same "
                        f"arguments. Both will fire. Call context().cancel({name!r}) if that one "
                        "is obsolete, and pass name= so that an edit replaces a schedule"
                    )
                    return

    def _report_skipped(self, key: str, name: str, cron: Cron, first_ms: int, last_ms: int) -> None:
        times = _format_times(first_ms, last_ms)
        advice = "To run missed times, pass catch_up= to cron"
        if cron.catch_up is not None:
            advice = f"It has catch_up={cron.catch_up}"
        self._warn(
            f"the schedule {name!r} ({cron.expression}) of {self._actor(key)} skipped {times} UTC "
            f"because the actor was busy or not running. {advice}"
        )

    def _actor(self, key: str) -> str:
        return f"{self._group}[{decode_key(key)!r}]"

    def _warn(self, text: str) -> None:
        if self._interval_end.expired:
            self._interval_end = Deadline(_WARNING_INTERVAL_S)
            self._warnings = 0
        self._warnings += 1
        if self._warnings == MAX_WARNINGS:
            text += ". More warnings about schedules are suppressed for up to a minute: see inspect"
        if self._warnings <= MAX_WARNINGS:
            with suppress(Exception):  # users can add filters and handlers
                log.warning("%s", text)


def _format_times(first_ms: int, last_ms: int) -> str:
    first = _format_time(first_ms)
    return first if last_ms == first_ms else f"all times from {first} to {_format_time(last_ms)}"


def _format_time(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%d %H:%M}"
