"""Tracing spans for a run and its step attempts.

Spans are derived from journal entries, following the rules "stored starts", "spans end with
commits" and "silent replays".
"""

import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache, partial
from hashlib import blake2b
from typing import Any, Final

from paxos_ray.client import tracing
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.calling.port import ask_island
from paxos_ray.durable.data.trace_headers import header_in, with_header
from paxos_ray.durable.host.turns.turn_results import RunUpdate
from paxos_ray.durable.runtime.observability.spans import (
    Ending,
    Failure,
    OpenSpan,
    export_soon,
    start_below,
)
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.execution import current_execution
from paxos_ray.durable.workflows.journal import Entry, name_in
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.schema.run_rows import (
    CANCELLED,
    COMPLETED,
    CONTINUED,
    ENDED,
    FAILED,
    RUNNING,
    RunPage,
)
from paxos_ray.wire.errors import PaxosError

_LOST: Final = "lost"
_HOST_LOST: Final = Failure(
    "its host ended, or gave the run up, before the attempt had an outcome", _LOST
)
_RUN: Final = ""  # the run's own key in `Entry.spans`
_NS_PER_MS: Final = 1_000_000


class RunTrace:
    """The trace of the run `name`, which calls `method` and has the first entry `start`.

    The method creates no spans until `follow` is called, because it may be a trial replay.
    """

    def __init__(self, api: Any, island: str, name: RunName, method: str, start: Entry) -> None:
        self._api = api
        self._seed = start.name
        self._attributes: dict[str, str | int] = {
            "paxos_ray.island": island,
            "paxos_ray.group": name.group,
            "paxos_ray.key": str(decode_key(name.key)),
            "paxos_ray.run": name.id,
        }
        self._name = f"{name.group}.{method}"
        self._attempts: dict[str, OpenSpan] = {}  # keyed by step key
        self._detached: set[str] = set()  # the steps that have had a detached attempt
        self._numbers = Counter[str]()  # each step's latest attempt number
        self._retries = 0
        self._began_ms = start.time_ms  # or the time of the last retry
        self._is_followed = False
        self._starts = {_RUN: tracing.from_header(api, header_in(start.payload))}
        """The start's `SpanContext`, or None, for the run and for each detached step."""
        self._unstored: dict[str, Any] = {}  # start spans not yet recorded in an entry
        self.error_type = ""
        """The type name of the exception that the method failed with."""

    @classmethod
    def of(cls, island: str, name: RunName, method: str, start: Entry) -> RunTrace | None:
        """Return a run's trace, or None if this process has no tracer provider."""
        api = tracing.active_api()
        return None if api is None else cls(api, island, name, method, start)

    @property
    def origin(self) -> Any:
        """The parent `SpanContext` of the run's spans, even after it continues as new."""
        return self._starts[_RUN] or self._api.INVALID_SPAN_CONTEXT

    def start(self, entry: Entry) -> RunUpdate:
        """Return the update that stores a new run's first entry along with its start span."""
        self._make_start(_RUN, self.origin)
        packed = entry.pack({"payload": with_header(entry.payload, self.origin)})
        export = partial(export_soon, self._end_starts(), time.time_ns())
        return RunUpdate(RUNNING, entries=[packed], after_commit=export)

    def follow(self, packed: Iterable[bytes]) -> None:
        """Catch up on the journal. Earlier hosts already exported the spans that end in it."""
        self._is_followed = True
        entries = list(map(Entry.unpack, packed))
        for entry in entries:
            for key, header in entry.spans:
                self._starts[key] = tracing.from_header(self._api, header)
        if self._starts[_RUN] is None:  # the first host had no provider or ran an earlier release
            self._make_start(_RUN, self._earlier_root() if len(entries) > 1 else self.origin)
        self._take(entries)

    def enter(self) -> None:
        """Make the run's start span current, just before the method is called."""
        execution = current_execution.get()
        assert execution is not None
        origin = self.origin
        silent = tracing.from_header(self._api, tracing.SILENT)

        def present_context() -> Any:
            return origin if self._is_followed and not execution.is_replaying else silent

        tracing.span_of_run.set(origin)
        tracing.make_current(self._api, _changing_span_class()(present_context))

    def note(self, update: RunUpdate) -> RunUpdate:
        """Extend an activation's update to export the spans that the activation ends."""
        if not self._is_followed:
            return update
        endings = self._take(map(Entry.unpack, update.effects.entries))
        for attempt in update.effects.begin:
            attempt.span = self._attempts.get(attempt.step.key)
            if attempt.span is not None and not attempt.is_adopted:
                attempt.span.parent = self._parent_of(attempt)
        if self._unstored and update.entries:
            first, *others = update.entries
            spans = tuple((key, tracing.to_header(self._starts[key])) for key in self._unstored)
            update = update._replace(entries=[Entry.unpack(first).pack({"spans": spans}), *others])
            endings += self._end_starts()
        if update.state in ENDED or update.state == CONTINUED:
            endings += self._end_run(update.state, update.note)
        elif not endings:
            return update
        return update._replace(after_commit=partial(export_soon, endings, time.time_ns()))

    def end(self, state: str, note: str) -> None:
        """End the spans of a run whose end was committed without running its method.

        Attempts that were running in the host have already ended their spans in `OpenSpan.leave`.
        """
        self._attempts = {
            key: each for key, each in self._attempts.items() if key in self._detached
        }
        export_soon(self._end_run(state, note))

    def _parent_of(self, attempt: Attempt) -> Any:
        """Return an attempt's parent span.

        This is a detached step's start span, or else the method's own span within the run's trace.
        """
        key = attempt.step.key
        parent = attempt.step.variables.copy().run(tracing.current_parent, self._api)
        if parent.trace_id != self.origin.trace_id:
            parent = self.origin
        if attempt.is_detached and key not in self._starts:
            self._make_start(key, parent)
        return self._starts.get(key) or parent

    def _make_start(self, key: str, parent: Any) -> None:
        """Create the start span for the run, or for the detached step with this key."""
        if key == _RUN:
            span = start_below(self._api, parent, f"start {self._name}", self._attributes)
        else:
            attributes = {**self._attributes, "paxos_ray.step": key}
            span = start_below(self._api, parent, f"start {name_in(key)}", attributes)
        context = span.get_span_context()
        self._starts[key] = context if context.is_valid else self._derived_root(is_sampled=False)
        self._unstored[key] = span

    def _end_starts(self) -> list[Ending]:
        endings = [span.end for span in self._unstored.values()]
        self._unstored.clear()
        return endings

    def _take(self, entries: Iterable[Entry]) -> list[Ending]:
        """Open the spans that these entries start and return endings for the ones they end."""
        endings = []
        for entry in entries:
            if entry.kind == journal.RETRY:
                self._retries += 1
                self._attempts.clear()
                self._began_ms = entry.time_ms
            elif entry.kind == journal.PUT_BACK:
                self._take_back([entry.name])
            elif entry.kind == journal.HANDOVER:
                self._take_back(entry.stopped)
            elif entry.kind == journal.RESULT:
                endings += self._end_attempts([entry.name], COMPLETED)
            elif entry.is_lost:
                endings += self._end_attempts([entry.name], _LOST, Failure(entry.error, _LOST))
            elif entry.kind in (journal.ERROR, journal.FAILED_ATTEMPT):
                failure = Failure(entry.error, entry.error_type)
                endings += self._end_attempts([entry.name], FAILED, failure)
            endings += self._end_attempts(entry.stopped, CANCELLED)
            endings += self._end_attempts(entry.began, _LOST, _HOST_LOST)
            self._detached.update(entry.detached)
            for index, key in enumerate(entry.began):
                self._begin(key, entry.labels[index] if entry.labels else "", entry.time_ms)
        return endings

    def _begin(self, key: str, label: str, time_ms: int) -> None:
        self._numbers[key] += 1
        number = self._numbers[key]
        attributes = {**self._attributes, "paxos_ray.step": key, "paxos_ray.attempt": number}
        if label:
            attributes["paxos_ray.label"] = label
        self._attempts[key] = OpenSpan(
            self._api,
            name=f"step {name_in(key)}",
            parent=self._starts.get(key) or self.origin,
            attributes=attributes,
            began_ns=time_ms * _NS_PER_MS,
        )

    def _take_back(self, keys: Sequence[str]) -> None:
        """Discard the spans of these steps' attempts, which never ran."""
        for key in keys:
            if self._attempts.pop(key, None) is not None:
                self._numbers[key] -= 1

    def _end_attempts(
        self, keys: Sequence[str], outcome: str, failure: Failure | None = None
    ) -> list[Ending]:
        spans = [self._attempts.pop(key) for key in keys if key in self._attempts]
        return [partial(span.end, outcome, failure) for span in spans]

    def _end_run(self, state: str, note: str) -> list[Ending]:
        attributes = {**self._attributes, "paxos_ray.retries": self._retries}
        began_ns = self._began_ms * _NS_PER_MS
        run = OpenSpan(self._api, f"run {self._name}", self.origin, attributes, began_ns)
        failure = Failure(note, self.error_type) if state == FAILED else None
        attempts = self._end_attempts(list(self._attempts), CANCELLED)
        return [*self._end_starts(), *attempts, partial(run.end, state, failure)]

    def _earlier_root(self) -> Any:
        """Return the root span that release 0.13 assigned to a run without a caller.

        That release did not store the sampling decision. It created spans only with the SDK's
        provider, which exposes its sampler.
        """
        api = self._api
        sampler = getattr(api.get_tracer_provider(), "sampler", None)
        if sampler is None:
            return api.INVALID_SPAN_CONTEXT
        trace_id = self._derived_root(is_sampled=False).trace_id
        no_parent = api.set_span_in_context(api.INVALID_SPAN)
        is_sampled = False
        with tracing.logging_errors():
            result = sampler.should_sample(no_parent, trace_id, f"run {self._name}")
            is_sampled = result.decision.is_sampled()
        return self._derived_root(is_sampled)

    def _derived_root(self, is_sampled: bool) -> Any:
        """Return a `SpanContext` with IDs derived from the run's seed, as in release 0.13."""
        trace_id = blake2b(f"{self._seed} trace".encode(), digest_size=16).hexdigest()
        span_id = blake2b(f"{self._seed} run 0".encode(), digest_size=8).hexdigest()
        return tracing.from_header(self._api, f"00-{trace_id}-{span_id}-{is_sampled:02x}")


async def trace_end(client: Client, name: RunName, state: str, note: str) -> None:
    """End the spans of a run that ended without its method, as in a forced cancellation.

    Reads the journal, because the run may not have been in memory.
    """
    rows: list[bytes] = []
    with suppress(PaxosError):  # the run has since been deleted
        while True:
            query = query_of(name.group, Store.run_page, name.key, name.id, False, len(rows))
            page = RunPage.parse(await ask_island(client, query))
            rows += page.rows
            if len(rows) >= page.total:
                break
        if rows and page.state == state:  # otherwise the run has since been retried
            trace = RunTrace.of(client.island, name, page.method, Entry.unpack(rows[0]))
            if trace is not None:
                await in_thread(trace.follow, rows)  # it may call a sampler
                trace.end(state, note)


@cache
def _changing_span_class() -> Callable[[Callable[[], Any]], Any]:
    from opentelemetry.trace import NonRecordingSpan, SpanContext

    class ChangingSpan(NonRecordingSpan):
        """A span whose context can change, since a method's tasks keep it after a replay."""

        def __init__(self, present_context: Callable[[], SpanContext]) -> None:
            super().__init__(present_context())
            self._present_context = present_context

        def get_span_context(self) -> SpanContext:
            return self._present_context()

    return ChangingSpan
