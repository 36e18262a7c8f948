"""OpenTelemetry support: spans for calls, and serialization of span contexts.

Nothing here imports OpenTelemetry or has any effect unless the process has set a tracer provider.
Code on the hot path first checks `API in sys.modules`, which avoids a function call.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, Final

from paxos_ray.client.response import Response
from paxos_ray.machines.operations import REGISTRY, Operation, unqualified, without_key
from paxos_ray.system import real_time
from paxos_ray.system.logs import log

API: Final = "opentelemetry.trace"

CHECK_INTERVAL_S = 0.1
"""How often calls check for a tracer provider. The check costs more than the rest of `trace`."""

span_of_run: ContextVar[Any] = ContextVar("paxos_ray span of run", default=None)
"""Inside a workflow method, the run's `SpanContext`."""

FLUSH_TIMEOUT_S: Final = 5.0
"""How long an exiting process waits for its exporters to flush."""

_SILENT_TRACE_ID: Final = (1 << 128) - 1  # ratio-based samplers never select the highest ID

SILENT: Final = f"00-{_SILENT_TRACE_ID:x}-{'f' * 16}-00"
"""The header of a span whose descendants must not be sampled."""

_WARNING_INTERVAL_S: Final = 60.0

_next_warning_at = 0.0
_next_check_at = 0.0


def trace(island: str, operation: Operation, response: Response[Any]) -> Any:
    """Start a child of the current span that ends with the response. Returns it, or None."""
    global _next_check_at
    now = real_time.monotonic()
    if API not in sys.modules or now < _next_check_at:
        return None
    api = active_api()
    if api is None:
        _next_check_at = now + CHECK_INTERVAL_S
        return None
    object, name, _ = without_key(operation)
    if name.startswith("actors.") or (object, name) == (REGISTRY, "actors"):
        return None  # the package uses actor stores internally and polls them often
    method = unqualified(name)
    span = start_span(
        api,
        f"{method} {object}".rstrip(),
        kind=api.SpanKind.CLIENT,
        attributes={
            "db.system.name": "paxos_ray",
            "db.namespace": island,
            "db.collection.name": object,
            "db.operation.name": method,
        },
    )
    if span is not None and span.is_recording():
        response.when_done(partial(_end, api, span, response))
    return span


def start_span(api: Any, name: str, **options: Any) -> Any:
    """See `Tracer.start_span`. Returns None if the provider raises an error."""
    span = None
    with logging_errors():
        span = api.get_tracer("paxos_ray").start_span(name, **options)
    return span  # noqa: RET504 - the block above swallows errors


@contextmanager
def logging_errors() -> Iterator[None]:
    """Log sampler and processor errors so that they do not affect the traced work."""
    global _next_warning_at
    try:
        yield
    except Exception:
        if real_time.monotonic() >= _next_warning_at:
            _next_warning_at = real_time.monotonic() + _WARNING_INTERVAL_S
            log.warning(
                "spans are being lost: the sampler or a span processor failed", exc_info=True
            )


def active_api() -> Any:
    """Return the OpenTelemetry module, or None if there is no tracer provider."""
    api: Any = sys.modules.get(API)
    try:
        has_provider = not isinstance(api.get_tracer_provider(), api.ProxyTracerProvider)
    except AttributeError:  # not imported, or another thread is still importing it
        return None
    return api if has_provider else None


def current_parent(api: Any) -> Any:
    """Return the `SpanContext` that should be the parent of new work.

    A span that a workflow method opens during replay is `SILENT`, so the span that started the run
    is used instead.
    """
    current = api.get_current_span().get_span_context()
    is_real = current.is_valid and current.trace_id != _SILENT_TRACE_ID
    return current if is_real else span_of_run.get() or current


def to_header(context: Any) -> str:
    """Serialize a `SpanContext` as its W3C `traceparent` and `tracestate`.

    The two are separated by a space. Returns an empty string if the context is invalid.
    """
    if not context.is_valid:
        return ""
    parent = f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"
    return f"{parent} {context.trace_state.to_header()}".rstrip()


def from_header(api: Any, header: str) -> Any:
    """Parse the output of `to_header`. Returns None if the header is empty or malformed."""
    parent, _, state = header.partition(" ")
    try:
        _, trace_id, span_id, flags = (int(part, 16) for part in parent.split("-"))
    except ValueError:
        return None
    trace_state = api.TraceState.from_header([state]) if state else None
    context = api.SpanContext(trace_id, span_id, True, api.TraceFlags(flags), trace_state)
    return context if context.is_valid else None


def make_current(api: Any, span: Any) -> None:
    """Make a span current for the lifetime of the current `contextvars.Context`."""
    from opentelemetry.context import attach

    attach(api.set_span_in_context(span))


def continue_trace(header: str) -> None:
    """Make a span from another process current. See `make_current`."""
    api = active_api()
    if api is not None and (context := from_header(api, header)) is not None:
        make_current(api, api.NonRecordingSpan(context))


def untraced[T](function: Callable[..., T], /, *arguments: Any, **options: Any) -> T:
    """Call a function under an unsampled span.

    This suppresses Ray's spans for the function's remote calls and for the tasks that they start.
    """
    variables = copy_context()
    variables.run(continue_trace, SILENT)
    return variables.run(function, *arguments, **options)


def _end(api: Any, span: Any, response: Response[Any]) -> None:
    if not response.done():  # only the wait was interrupted
        response.when_done(partial(_end, api, span, response))
        return
    error = response.error
    with logging_errors():
        if error is not None:
            span.set_attribute("error.type", type(error).__name__)
            span.record_exception(error)
            span.set_status(api.StatusCode.ERROR, str(error))
        span.end()
