"""A host's open spans, and the thread that ends and exports them."""

import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, Final, NamedTuple
from weakref import WeakSet

from paxos_ray.client import tracing
from paxos_ray.machines.actors.schema.run_rows import CANCELLED
from paxos_ray.system.fork_safety import ForkStep, module_lock, on_fork

MAX_WAITING_EXPORTS: Final = 10_000
"""How many commits' spans can be queued for a slow exporter before new ones are dropped."""

_INTERRUPTED: Final = "interrupted"
_UNKNOWN_TYPE: Final = "_OTHER"  # OpenTelemetry's convention

_room = module_lock(globals(), "_room", partial(threading.Semaphore, MAX_WAITING_EXPORTS))
_entered: WeakSet[OpenSpan] = WeakSet()
_entered_lock = module_lock(globals(), "_entered_lock", threading.Lock)

type Ending = Callable[[int], None]
"""A function that ends a span at the given time, in nanoseconds."""


class Failure(NamedTuple):
    """An error's message or traceback (`text`) and, if known, its type name (`type`)."""

    text: str
    type: str = ""

    @property
    def summary(self) -> str:
        """The line containing the last exception's type and message."""
        lines = [line.lstrip(" |") for line in self.text.splitlines()]
        for line in reversed(lines) if self.type else ():
            if f".{line.partition(':')[0]}".endswith(f".{self.type}"):
                return line
        return lines[-1]


@dataclass(slots=True, eq=False, weakref_slot=True)
class OpenSpan:
    """Unfinished work whose parent is the `SpanContext` in `parent`.

    The OpenTelemetry `span` is created lazily: when code runs inside it in this process, or else
    when the work ends.
    """

    api: Any
    name: str
    parent: Any
    attributes: dict[str, str | int]
    began_ns: int
    span: Any = None
    has_ended: bool = False

    def enter(self) -> None:
        """Make the span current as the attempt starts in this process."""
        self.began_ns = time.time_ns()
        self.span = self._start()
        with _entered_lock:
            _entered.add(self)
        tracing.span_of_run.set(None)
        tracing.make_current(self.api, self.span)

    def leave(self, continues: bool) -> None:
        """End the span, if it was entered, when the run leaves its host's memory.

        Otherwise its child spans would have no parent. `continues` is false if the run has ended.
        """
        if self.span is not None:
            export_soon([partial(self.end, _INTERRUPTED if continues else CANCELLED, None)])

    def end(self, outcome: str, failure: Failure | None, ended_ns: int) -> None:
        """End the span if it is still open. Call only through `export_soon`."""
        if self.has_ended:
            return
        self.has_ended = True
        self.began_ns = min(self.began_ns, ended_ns)  # allow for clock skew between nodes
        span = self.span or self._start()
        span.set_attribute("paxos_ray.outcome", outcome)
        if failure is not None and failure.text:
            summary = failure.summary
            details = {"exception.message": summary, "exception.stacktrace": failure.text}
            if failure.type:
                details["exception.type"] = failure.type
            span.add_event("exception", details, ended_ns)
            span.set_attribute("error.type", failure.type or _UNKNOWN_TYPE)
            span.set_status(self.api.StatusCode.ERROR, summary)
        span.end(ended_ns)

    def _start(self) -> Any:
        return start_below(self.api, self.parent, self.name, self.attributes, self.began_ns)


def start_below(
    api: Any, parent: Any, name: str, attributes: dict[str, str | int], start_ns: int | None = None
) -> Any:
    """Start a child span of a `SpanContext`. If the provider fails, return the parent."""
    outer = api.NonRecordingSpan(parent)
    context = api.set_span_in_context(outer)
    span = tracing.start_span(
        api, name, context=context, attributes=attributes, start_time=start_ns
    )
    return span or outer


def export_soon(endings: Sequence[Ending], ended_ns: int | None = None) -> None:
    """End spans in a background thread. The end time defaults to now."""
    at_ns = ended_ns or time.time_ns()

    def export() -> None:
        try:
            for end in endings:
                with tracing.logging_errors():
                    end(at_ns)
        finally:
            _room.release()

    if _room.acquire(blocking=False):
        with suppress(RuntimeError):  # the program is exiting
            _exporting().submit(Context().run, export)


def flush_spans(interrupts: bool = False) -> None:
    """Export this process's spans because it is about to exit or may be killed.

    If `interrupts` is true, includes the spans of attempts that are still running.
    """
    api = tracing.active_api()
    if api is None:
        return
    if interrupts:
        with _entered_lock:
            endings = [partial(each.end, _INTERRUPTED, None) for each in _entered]
        export_soon(endings)
    flush = getattr(api.get_tracer_provider(), "force_flush", lambda: None)
    with suppress(Exception):  # the collector may be unavailable
        _exporting().submit(flush).result(tracing.FLUSH_TIMEOUT_S)


@cache
def _exporting() -> ThreadPoolExecutor:
    """Return the thread that ends spans, so that exporters cannot block a host's event loop."""
    return ThreadPoolExecutor(1, "paxos_ray spans")


on_fork(ForkStep.THREADS, in_child=_exporting.cache_clear)
