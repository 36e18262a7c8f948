"""Calls as spans of OpenTelemetry."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from paxos_ray import NoQuorum, WrongKind, testing
from tests.support.spans import ended, export_to_memory, named

LIMIT_S = 30.0


@pytest.fixture
def exported(monkeypatch: pytest.MonkeyPatch) -> InMemorySpanExporter:
    return export_to_memory(monkeypatch)


@pytest.fixture
def island() -> Iterator[testing.LocalIsland]:
    with testing.island("shop") as made:
        yield made


def attributes(span: ReadableSpan) -> dict[str, Any]:
    return dict(span.attributes or {})


def test_a_call_is_a_child_span_of_its_caller(island: Any, exported: Any) -> None:
    with trace.get_tracer("shop").start_as_current_span("order") as order:
        island.counter("orders").increment(2)
        island.counter("orders").value()
    (increment,), (value,) = ended(exported, "increment orders"), ended(exported, "value orders")
    assert attributes(increment) == {
        "db.system.name": "paxos_ray",
        "db.namespace": "shop",
        "db.collection.name": "orders",
        "db.operation.name": "increment",
    }
    assert increment.kind is value.kind is trace.SpanKind.CLIENT
    for span in (increment, value):
        assert span.parent is not None
        assert span.parent.span_id == order.get_span_context().span_id
        assert span.status.is_ok
        assert span.end_time >= span.start_time


def test_each_of_many_calls_has_its_span(island: Any, exported: Any) -> None:
    async def both(name: str) -> None:
        with trace.get_tracer("shop").start_as_current_span(name):
            for response in [await island.counter(name).increment.submit(1) for _ in range(50)]:
                await response

    async def all_of_them() -> None:
        await asyncio.gather(both("a"), both("b"))

    asyncio.run(all_of_them())
    for name in ("a", "b"):
        spans, (parent,) = ended(exported, f"increment {name}", 50), ended(exported, name)
        assert {span.parent.span_id for span in spans} == {parent.context.span_id}


def test_an_error_is_in_the_span(island: Any, exported: Any) -> None:
    island.counter("orders").increment(1)
    with pytest.raises(WrongKind):
        island.map("orders").put("a", 1)
    (span,) = ended(exported, "put orders")
    assert not span.status.is_ok
    assert attributes(span)["error.type"] == "WrongKind"
    (event,) = span.events
    assert event.name == "exception"


def test_a_span_lasts_until_the_response_even_if_nothing_waits(island: Any, exported: Any) -> None:
    with island.without_quorum():
        response = island.counter("orders").increment.remote(1)
        with pytest.raises(NoQuorum):
            response.result(LIMIT_S)
        assert named(exported, "increment orders") == []
    assert response.result(LIMIT_S) == 1
    (span,) = ended(exported, "increment orders")
    assert span.status.is_ok


def test_without_a_provider_there_are_no_spans(island: Any) -> None:
    assert isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)
    response = island.counter("orders").increment.remote(1)
    assert not response._callbacks
    assert response.result(LIMIT_S) == 1
