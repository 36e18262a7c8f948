"""Reports mistakes that a host finds while running user code."""

import threading
from contextlib import suppress
from itertools import islice
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.workflows.client.request_names import REQUEST_MARK
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.values.reprs import escaped, escaped_lines
from paxos_ray.retry import Deadline
from paxos_ray.system.logs import log

MAX_NOTICES: Final = 100
"""The maximum number of distinct notices that one host logs."""

MAX_NOTICE_LENGTH: Final = 1_000

_ALARM_TIMEOUT_S: Final = 5.0
_FAILURES_S: Final = 10.0  # per interval, one failure is logged for each method and error type


class Notices:
    """Warnings and alarms from a host that runs the given `version` of the group `name`."""

    def __init__(self, client: Client, name: str, version: int) -> None:
        self._client = client
        self._name = name
        self._version = version
        self._logged: dict[str, object] = {}
        self._failures: set[object] = set()
        self._next_failures = Deadline(0)

    def warn(self, text: str) -> None:
        """See `ActorGroup.warn`."""
        text = text[:MAX_NOTICE_LENGTH]
        if len(self._logged) >= MAX_NOTICES:
            return
        # Several threads may report the same text concurrently. `setdefault` picks one to log it.
        mine = object()
        first = self._logged.setdefault(text, mine)
        if first is mine:
            with suppress(Exception):  # users can add filters and handlers
                log.warning("the actors %r: %s", self._name, escaped(text))

    def message_failed(self, turn: Turn, kind: type, error: str, is_dead: bool) -> None:
        """Report a message's first failure, rate-limiting similar reports.

        If `is_dead` is true, logging is left to `FailureLog`.
        """
        if self._client.closed:  # the host has stopped, so this attempt does not count
            return
        text = f"the message {turn.method} to {self._name}[{decode_key(turn.actor.key)!r}] failed"
        unheard = self._client.link.hosts.unheard_errors
        if unheard is not None:
            unheard.append(f"{text}: {error}")
        if not is_dead:
            self._log_throttled((turn.method, kind), f"{text}: {error}")

    def unread_signals(self, key: str, run_id: str, names: list[str]) -> None:
        """Report that a run ended without receiving these signals. Logging is rate-limited."""
        # A request is not lost silently, since its caller gets an error.
        names = [name for name in names if not name.startswith(REQUEST_MARK)]
        if not names:
            return
        listed = ", ".join(map(repr, islice(dict.fromkeys(names), 5)))
        self._log_throttled(
            "unread signals",
            f"the run {run_id!r} of {self._name}[{decode_key(key)!r}] ended with unread signals: "
            f"{listed}. They are in its history. To pass them on, use continue_as_new",
        )

    def run_mistake(self, key: str, run_id: str, text: str, *values: object) -> None:
        """Report a mistake that a run made, rate-limiting reports with the same `text`.

        `text` is a format string with a field for each item in `values`.
        """
        run = f"the run {run_id!r} of {self._name}[{decode_key(key)!r}]"
        self._log_throttled(text, f"{run} {text.format(*values)}")

    def overtaken(self, attempt: Attempt, overtaker: str) -> None:
        """Report an attempt that completed after its run moved on to the step `overtaker`.

        Similar reports are rate-limited.
        """
        actor = f"{self._name}[{decode_key(attempt.actor.key)!r}]"
        self._log_throttled(
            ("overtaken", attempt.method),
            f"an attempt at the step {attempt.method} of the run {attempt.run_id!r} of {actor} "
            f"completed after the run had moved on to the step {overtaker}. If {overtaker} undoes "
            "it, mark it with step.options(undo=True) so that it waits. To stop the other "
            "branches after an error, use asyncio.TaskGroup instead of gather",
        )

    def _log_throttled(self, kind: object, text: str) -> None:
        if self._next_failures.expired:
            self._next_failures = Deadline(_FAILURES_S)
            self._failures = set()
        if kind not in self._failures:
            self._failures.add(kind)
            with suppress(Exception):  # users can add filters and handlers
                log.warning("%s", escaped_lines(text))

    def alarm_soon(self, text: str) -> None:
        """Raise an alarm in the background, at most once per distinct text."""
        is_new = text[:MAX_NOTICE_LENGTH] not in self._logged and len(self._logged) < MAX_NOTICES
        if is_new:
            self.warn(text)
            threading.Thread(
                target=self.alarm, args=(text,), name="paxos_ray alarm", daemon=True
            ).start()

    def alarm(self, text: str) -> None:
        """Log a warning and wait until it appears in the island's status. Never raises."""
        self.warn(text)
        note = change_of(self._name, Store.note_alarm, self._version, text[:MAX_NOTICE_LENGTH])
        with suppress(Exception):  # islands at an earlier feature level do not store alarms
            call_store(self._client, note, _ALARM_TIMEOUT_S)
