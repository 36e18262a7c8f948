"""Logs each failed run and dead message as an error, for services such as Sentry.

A host reports a failure only after committing it, so replays and turns whose outcomes are lost log
nothing. Records are emitted in a separate thread because a handler may send email and must not
block the host.
"""

import logging
import threading
from collections import deque
from contextlib import suppress
from contextvars import Context
from traceback import format_exception
from typing import Final

from paxos_ray.durable.host.turns.turn_results import Failure
from paxos_ray.durable.runtime.observability.log_records import attributes_for
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.user_code.reductions.http_credentials import Redactor
from paxos_ray.machines.values.reprs import escaped, escaped_lines
from paxos_ray.retry import Deadline

log = logging.getLogger("paxos_ray.failures")

MAX_WAITING: Final = 1_000
"""The maximum number of failures that keep their exceptions while queued for slow handlers.

Exception frames can be large, so additional failures keep only their text.
"""

MAX_WAITING_TEXTS: Final = 10_000
"""The maximum number of failures queued for logging. Additional failures are only counted."""


class FailureLog:
    """The failure log for a host of the group `name`."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._lock = threading.Lock()
        self._waiting: deque[Failure] = deque()
        self._left_out = 0
        self._thread: threading.Thread | None = None

    def add(self, failure: Failure) -> None:
        """Queue a failure for logging. Thread-safe."""
        if not log.isEnabledFor(logging.ERROR):
            return
        with self._lock:
            if len(self._waiting) >= MAX_WAITING_TEXTS:
                self._left_out += 1
            elif len(self._waiting) >= MAX_WAITING and failure.cause is not None:
                self._waiting.append(failure._replace(cause=failure.cause._replace(error=None)))
            else:
                self._waiting.append(failure)
            if self._thread is None:
                thread = threading.Thread(
                    target=Context().run, args=[self._work], name="paxos_ray failures", daemon=True
                )
                with suppress(RuntimeError):  # the system is out of threads for now
                    thread.start()
                    self._thread = thread

    def flush(self, deadline: Deadline) -> int:
        """Wait until all failures are logged or the deadline passes. Returns how many remain."""
        thread = self._thread
        if thread is None:  # the system may have been out of threads
            while self._waiting and not deadline.expired:
                with suppress(Exception):
                    with self._lock:
                        failure = self._waiting.popleft()
                    Context().run(self._log, failure)
        elif thread is not threading.current_thread():
            thread.join(deadline.left_s())
        in_progress = 0 if self._thread is None else 1
        return len(self._waiting) + self._left_out + in_progress

    def _work(self) -> None:
        while True:
            with self._lock:
                failure = self._waiting.popleft() if self._waiting else None
                left_out = self._left_out
                self._left_out = 0
                if failure is None and not left_out:
                    self._thread = None
                    return
            with suppress(Exception):  # users can add filters and handlers
                if failure is not None:
                    self._log(failure)
            with suppress(Exception):
                if left_out:
                    text = "%d failures of %r were not logged, since the log's handlers are slow"
                    log.error(text, left_out, self._name)

    def _log(self, failure: Failure) -> None:
        key = decode_key(failure.key)
        error, mark = failure.cause or (None, "")
        method = escaped(failure.method)
        # The template is the same for all actors and runs, since services group errors by it.
        if failure.run_id:
            template = "the run %r of %s[%r].%s has failed"
            values: tuple[object, ...] = failure.run_id, self._name, key, method
        else:
            template = "the message %s to %s[%r] is dead"
            values = method, self._name, key
        extra = attributes_for(self._name, key, failure.run_id, failure.tenant, mark)
        if error is None:
            log.error(f"{template}: %s", *values, escaped_lines(failure.text), extra=extra)
        else:
            log.error(template, *values, exc_info=_without_credentials(error), extra=extra)


def _without_credentials(error: BaseException) -> BaseException:
    """Return the error, or a copy without its causes if any contains HTTP credentials."""
    redactor = Redactor(error)
    redactor.text("".join(format_exception(error)))  # lets it see the causes' credentials
    return redactor.error().with_traceback(error.__traceback__)
