"""Helpers for inspecting the OpenTelemetry spans that a test produced."""

import re
from collections import Counter

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from paxos_ray.client import tracing
from tests.support.soon import until


def export_to_memory(
    monkeypatch: pytest.MonkeyPatch, provider: TracerProvider | None = None
) -> InMemorySpanExporter:
    """Enable tracing for one test. OpenTelemetry lets a process set its provider only once."""
    exporter = InMemorySpanExporter()
    provider = provider or TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)
    monkeypatch.setattr(tracing, "_next_check_at", 0.0)
    monkeypatch.setattr(tracing, "_next_warning_at", 0.0)
    return exporter


def named(exporter: InMemorySpanExporter, name: str) -> list[ReadableSpan]:
    return [span for span in exporter.get_finished_spans() if span.name == name]


def ended(exporter: InMemorySpanExporter, name: str, number: int = 1) -> list[ReadableSpan]:
    """Wait for `number` spans with this name. A caller may resume just before its span ends."""
    until(lambda: len(named(exporter, name)) >= number)
    spans = named(exporter, name)
    assert len(spans) == number
    return spans


def paths(exporter: InMemorySpanExporter) -> Counter[str]:
    """Count each span's path of names from the root, excluding calls that use the gate."""
    spans = [each for each in exporter.get_finished_spans() if not each.name.endswith(" gate")]
    by_id = {each.context.span_id: each for each in spans}
    assert len(by_id) == len(spans)

    def path(each: ReadableSpan) -> str:
        if each.parent is None:
            return each.name
        parent = by_id.get(each.parent.span_id)
        assert parent is None or parent.context.trace_id == each.context.trace_id
        return f"{path(parent) if parent else '?'} > {each.name}"

    return Counter(map(path, spans))


def leaves(exporter: InMemorySpanExporter) -> list[str]:
    """Return the `paths` that have no children, excluding whole-run spans."""
    found = paths(exporter)
    inner = {path.rpartition(" > ")[0] for path in found}
    runs = {path for path in found if re.search(r"start (\S+) > run \1$", path)}
    return sorted(path for path in found.elements() if path not in inner | runs)
