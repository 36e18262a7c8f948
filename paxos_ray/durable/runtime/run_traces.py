"""The spans of a run, and of the attempts at its steps. They follow the entries of its journal, by
the rules "spans end with commits", "derived ids" and "silent replays"."""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from copy import copy
from dataclasses import dataclass
from functools import cache, partial
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from paxos_ray.client import tracing
from paxos_ray.client.client import Client
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.calling.port import ask_island
from paxos_ray.durable.data.trace_headers import header_in
from paxos_ray.durable.host.slots import RunUpdate
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.execution import current_execution
from paxos_ray.durable.workflows.journal import Entry, name_in
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.schema.run_rows import (
    CANCELLED,
    COMPLETED,
    CONTINUED,
    ENDED,
    FAILED,
    RunPage,
)
from paxos_ray.wire.errors import PaxosError

log = logging.getLogger("paxos_ray")

FLUSH_TIMEOUT_S: Final = 5.0
"""How long a process that is about to end waits for its exporters."""

MAX_WAITING_EXPORTS: Final = 10_000
"""While the spans of this many commits wait for a slow exporter, further ones are dropped."""

_LOST: Final = "lost"
_HOST_LOST: Final = "its host ended, or gave the run up, before the attempt had an outcome"
_NS_PER_MS: Final = 1_000_000

_room = threading.Semaphore(MAX_WAITING_EXPORTS)


class _Ids(NamedTuple):
    """An `IdGenerator` that always gives these."""

    trace_id: int
    span_id: int

    def generate_trace_id(self) -> int:
        return self.trace_id

    def generate_span_id(self) -> int:
        return self.span_id

    def is_trace_id_random(self) -> bool:
        return False


@dataclass(slots=True, eq=False)
class OpenSpan:
    """A span that has not ended. `context` and `parent` are `SpanContext`s; a root has no parent.
    OpenTelemetry's `span` is made only when code runs within it in this process, or at its end."""

    api: Any
    name: str
    context: Any
    parent: Any
    attributes: dict[str, str | int]
    began_ns: int
    span: Any = None

    def enter(self) -> None:
        """The attempt begins in this process: make its span the current one."""
        self.began_ns = time.time_ns()
        with suppress(Exception):  # a broken processor must not fail the step. `end` reports it
            self.span = self._start()
        tracing.span_of_run.set(None)
        tracing.make_current(self.api, self.span or self.api.NonRecordingSpan(self.context))

    def end(self, outcome: str, error: str, ended_ns: int) -> None:
        """End it. `error` is a text or a traceback, or empty."""
        self.began_ns = min(self.began_ns, ended_ns)  # the clocks of nodes differ
        span = self.span or self._start()
        span.set_attribute("paxos_ray.outcome", outcome)
        if error:
            summary = _summary_of(error)
            details = {"exception.message": summary, "exception.stacktrace": error}
            span.add_event("exception", details, ended_ns)
            span.set_status(self.api.StatusCode.ERROR, summary)
        span.end(ended_ns)

    def _start(self) -> Any:
        api = self.api
        if not self.context.trace_flags.sampled:
            return api.NonRecordingSpan(self.context)
        from opentelemetry.sdk.trace.sampling import ALWAYS_ON

        # The API cannot choose the id of a span, but a tracer of the SDK has these two attributes.
        tracer = copy(api.get_tracer("paxos_ray"))
        tracer.id_generator = _Ids(self.context.trace_id, self.context.span_id)
        tracer.sampler = ALWAYS_ON  # the trace has its decision already
        parent = api.INVALID_SPAN if self.parent is None else api.NonRecordingSpan(self.parent)
        return tracer.start_span(
            self.name,
            api.set_span_in_context(parent),
            attributes=self.attributes,
            start_time=self.began_ns,
        )


class _End(NamedTuple):
    """The `outcome` of the work of a `span`, and its `error`, if it has one."""

    span: OpenSpan
    outcome: str
    error: str = ""


class RunTrace:
    """The trace of the run with this `name` and `method`, whose journal begins with `start`. Until
    it has been told to `follow` the run, its method makes no spans: it may be a trial."""

    def __init__(self, api: Any, island: str, name: RunName, method: str, start: Entry) -> None:
        self._api = api
        self._seed = start.name
        self._attributes: dict[str, str | int] = {
            "paxos_ray.island": island,
            "paxos_ray.group": name.group,
            "paxos_ray.key": str(decode_key(name.key)),
            "paxos_ray.run": name.id,
        }
        self._span_name = f"run {name.group}.{method}"
        self._attempts: dict[str, OpenSpan] = {}  # by the key of their step
        self._numbers = Counter[str]()  # likewise, that of the last attempt
        self._retries = 0
        self._is_followed = False
        caller = tracing.from_header(api, header_in(start.payload))
        self.origin = caller or self._new_root()
        """The parent of its retries and continuations: its caller's span, or else its first."""
        self._run = self._run_span(caller, start.time_ms)

    @classmethod
    def of(cls, island: str, name: RunName, method: str, start: Entry) -> RunTrace | None:
        """None unless this process has a provider of OpenTelemetry's SDK."""
        api = tracing.active_api()
        if api is None or not hasattr(api.get_tracer("paxos_ray"), "id_generator"):
            return None
        return cls(api, island, name, method, start)

    def follow(self, packed: Iterable[bytes]) -> None:
        """Take the journal so far. Earlier hosts have exported the spans that end in it."""
        self._is_followed = True
        self._take(packed)

    def enter(self) -> None:
        """The method is about to be called: make the run's span the current one."""
        api = self._api
        execution = current_execution.get()
        assert execution is not None
        context = self._run.context
        unsampled = api.SpanContext(context.trace_id, context.span_id, is_remote=False)

        def present_context() -> Any:
            return context if self._is_followed and not execution.is_replaying else unsampled

        # The method's tasks keep this span beyond the replay, so it is the span that has to change.
        span = api.NonRecordingSpan(context)
        span.get_span_context = present_context
        tracing.span_of_run.set(context)
        tracing.make_current(api, span)

    def note(self, update: RunUpdate) -> RunUpdate:
        """The update of an activation, with the export of the spans that it ends."""
        if not self._is_followed:
            return update
        effects = update.effects
        ends = self._take(effects.entries)
        for attempt in effects.begin:
            attempt.span = self._attempts.get(attempt.step.key)
            if attempt.span is not None:
                attempt.span.parent = attempt.step.variables.copy().run(self._parent_of_step)
        if update.state in ENDED or update.state == CONTINUED:
            ends += self._end_run(update.state, update.note)
        elif not ends:
            return update
        return update._replace(after_commit=partial(_export_soon, ends, time.time_ns()))

    def end(self, state: str, note: str) -> None:
        """The run has ended without its method, and that is committed."""
        _export_soon(self._end_run(state, note), time.time_ns())

    def _parent_of_step(self) -> Any:
        """A span of the method's own, unless that belongs to another trace."""
        parent = tracing.current_parent(self._api)
        return parent if parent.trace_id == self.origin.trace_id else self._run.context

    def _take(self, packed: Iterable[bytes]) -> list[_End]:
        """Begin the spans that these entries begin. Returns those that they end."""
        ends = []
        for entry in map(Entry.unpack, packed):
            if entry.kind == journal.RETRY:
                self._retries += 1
                self._attempts.clear()
                self._run = self._run_span(self.origin, entry.time_ms)
            elif entry.kind == journal.PUT_BACK:
                self._take_back([entry.name])
            elif entry.kind == journal.HANDOVER:
                self._take_back(entry.stopped)
            elif entry.kind == journal.RESULT:
                ends += self._end_attempts([entry.name], COMPLETED)
            elif entry.kind in (journal.ERROR, journal.FAILED_ATTEMPT):
                outcome = _LOST if entry.is_lost else FAILED
                ends += self._end_attempts([entry.name], outcome, entry.error)
            ends += self._end_attempts(entry.stopped, CANCELLED)
            ends += self._end_attempts(entry.began, _LOST, _HOST_LOST)
            for index, key in enumerate(entry.began):
                self._begin(key, entry.labels[index] if entry.labels else "", entry.time_ms)
        return ends

    def _begin(self, key: str, label: str, time_ms: int) -> None:
        self._numbers[key] += 1
        number = self._numbers[key]
        attributes = {**self._attributes, "paxos_ray.step": key, "paxos_ray.attempt": number}
        if label:
            attributes["paxos_ray.label"] = label
        self._attempts[key] = OpenSpan(
            self._api,
            name=f"step {name_in(key)}",
            context=self._context_for(f"{key} {number}"),
            parent=self._run.context,
            attributes=attributes,
            began_ns=time_ms * _NS_PER_MS,
        )

    def _take_back(self, keys: Sequence[str]) -> None:
        """The attempts at these steps have never run."""
        for key in keys:
            if self._attempts.pop(key, None) is not None:
                self._numbers[key] -= 1

    def _end_attempts(self, keys: Sequence[str], outcome: str, error: str = "") -> list[_End]:
        spans = [self._attempts.pop(key) for key in keys if key in self._attempts]
        return [_End(span, outcome, error) for span in spans]

    def _end_run(self, state: str, note: str) -> list[_End]:
        run = _End(self._run, state, note if state == FAILED else "")
        return [*self._end_attempts(list(self._attempts), CANCELLED), run]

    def _run_span(self, parent: Any, time_ms: int) -> OpenSpan:
        context = self._context_for(f"run {self._retries}")
        attributes = {**self._attributes, "paxos_ray.retries": self._retries}
        began_ns = time_ms * _NS_PER_MS
        return OpenSpan(self._api, self._span_name, context, parent, attributes, began_ns)

    def _new_root(self) -> Any:
        """The context of the first span of a run whose caller has none."""
        api = self._api
        trace_id = self._id_for("trace", size=16)
        sampler = api.get_tracer("paxos_ray").sampler
        no_parent = api.set_span_in_context(api.INVALID_SPAN)
        result = sampler.should_sample(no_parent, trace_id, self._span_name)
        flags = api.TraceFlags.SAMPLED if result.decision.is_sampled() else api.TraceFlags.DEFAULT
        return api.SpanContext(trace_id, self._id_for("run 0"), False, api.TraceFlags(flags))

    def _context_for(self, work: str) -> Any:
        origin = self.origin
        return self._api.SpanContext(
            origin.trace_id, self._id_for(work), False, origin.trace_flags, origin.trace_state
        )

    def _id_for(self, work: str, size: int = 8) -> int:
        name = f"{self._seed} {work}".encode(errors="surrogatepass")
        return int.from_bytes(blake2b(name, digest_size=size).digest())


async def trace_end(client: Client, name: RunName, state: str, note: str) -> None:
    """End the spans of a run that has ended without its method, as by force. It need not have been
    in memory, so this reads its journal."""
    rows: list[bytes] = []
    with suppress(PaxosError):  # it was deleted meanwhile
        while True:
            query = name.group, "actors.run_page", (name.key, name.id, False, len(rows))
            page = RunPage.parse(await ask_island(client, query, is_query=True))
            rows += page.rows
            if len(rows) >= page.total:
                break
        if rows and page.state == state:  # else it was retried meanwhile
            trace = RunTrace.of(client.island, name, page.method, Entry.unpack(rows[0]))
            if trace is not None:
                trace.follow(rows)
                trace.end(state, note)


def flush_spans() -> None:
    """Have this process's spans exported, because it is about to end or may be killed."""
    api = tracing.active_api()
    if api is None:
        return
    with suppress(Exception):  # not every provider can, and a collector may be away
        _exporting().submit(api.get_tracer_provider().force_flush).result(FLUSH_TIMEOUT_S)


def _export_soon(ends: list[_End], ended_ns: int) -> None:
    def export() -> None:
        try:
            for span, outcome, error in ends:
                span.end(outcome, error, ended_ns)
        except Exception:  # a processor of spans may raise anything
            log.exception("the spans of a run cannot be exported")
        finally:
            _room.release()

    if _room.acquire(blocking=False):
        with suppress(RuntimeError):  # the program ends
            _exporting().submit(Context().run, export)


@cache
def _exporting() -> ThreadPoolExecutor:
    """The thread that ends spans. Their exporter may block, which a host's event loop must not."""
    return ThreadPoolExecutor(1, "paxos_ray spans")


def _summary_of(error: str) -> str:
    """The line of a traceback that has the type and the message of its last exception."""
    _, has_frames, end = error.rpartition('\n  File "')
    lines = end.splitlines()[1:] if has_frames else error.splitlines()
    return next((line for line in lines if line and not line.startswith(" ")), error)
