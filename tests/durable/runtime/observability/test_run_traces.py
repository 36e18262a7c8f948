"""A run as one trace of OpenTelemetry, on a test island."""

import asyncio
import pickle
import threading
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import (
    ReadableSpan,
    SynchronousMultiSpanProcessor,
    TracerProvider,
)
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import (
    ALWAYS_OFF,
    ALWAYS_ON,
    ParentBased,
    Sampler,
    TraceIdRatioBased,
)

import paxos_ray
from paxos_ray import context, step, testing, workflow
from paxos_ray.durable.data.trace_headers import header_in
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.runtime.observability import spans as host_spans
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.machines.actors.schema.keys import encode_key
from paxos_ray.machines.actors.schema.run_rows import RunPage
from tests.support.soon import until
from tests.support.spans import ended, export_to_memory, leaves, named

pytestmark = pytest.mark.slow

LIMIT_S = 30.0


def span(name: str) -> Any:
    return trace.get_tracer("shop").start_as_current_span(name)


def work(name: str) -> None:
    trace.get_current_span().set_attribute("work", name)
    with span(name):
        pass


async def work_async(name: str) -> None:
    await asyncio.sleep(0)
    await asyncio.to_thread(work, name)


def work_until_open(name: str) -> None:
    work(name)
    while not (context().island.counter("gate").value() or context().is_cancelled):
        threading.Event().wait(0.01)


def fail_until_open() -> None:
    if not context().island.counter("gate").value():
        raise ValueError("the card\nwas declined")


def fail_in_group() -> None:
    raise ExceptionGroup("both", [KeyError(1), OSError(2)])


class Picky(Sampler):
    """Drops the spans whose names start with `prefix`, or raises for them."""

    def __init__(self, prefix: str, raises: bool = False) -> None:
        self.prefix = prefix
        self.raises = raises
        self.asked: list[str] = []

    def should_sample(self, parent: Any, trace_id: int, name: str, *_: Any, **__: Any) -> Any:
        self.asked.append(name)
        if name.startswith(self.prefix) and self.raises:
            raise OSError("it is broken")
        sampler = ALWAYS_OFF if name.startswith(self.prefix) else ParentBased(ALWAYS_ON)
        return sampler.should_sample(parent, trace_id, name)

    def get_description(self) -> str:
        return "picky"


class Mailer:
    @workflow
    async def mail(self, name: str) -> None:
        await step(work, name)

    def note(self, name: str) -> None:
        work(name)


class Order:
    @workflow
    async def everything(self, mailers: Any) -> None:
        await step(work, "sync")
        await step(work_async, "async")
        await step.options(detached=True)(work, "detached")
        await step(mailers[0].note, "plain method")
        await step(mailers[1].mail, "called child")
        await step(mailers[2].mail.start("started child").result)
        mailers[3].mail.send("sent child")

    @workflow
    async def simple(self, _: bytes = b"") -> None:
        await step(work, "simple")

    @workflow
    async def phases(self) -> None:
        with span("first phase"):
            await step(work, "first")
        with span("waiting phase"):
            await context().receive("go")
            await step(work, "second")
            context().actors["child"].simple.start()
        with span("last phase"):
            await step(work, "third")

    @workflow
    async def gated(self, is_detached: bool = False) -> None:
        await step.options(detached=is_detached)(work_until_open, "gated")

    @workflow
    async def declined(self) -> None:
        with span("before"):
            await step(work, "reserve")
        await step.options(attempts=2, pause_s=0)(fail_until_open)

    @workflow
    async def slow(self) -> None:
        await step.options(timeout_s=0.05, label="nap")(asyncio.sleep, LIMIT_S)

    @workflow
    async def limited(self) -> None:
        await asyncio.gather(*(step.options(limit="one")(work, f"{n}") for n in range(3)))

    @workflow
    async def rounds(self, left: int) -> None:
        await step(work, f"round {left}")
        if left:
            context().continue_as_new(left - 1)

    @workflow
    async def large(self) -> bytes:
        return await step(bytes, MESSAGE_BYTES + 1)

    @workflow
    async def grouped(self, is_detached: bool) -> None:
        await step.options(detached=is_detached)(fail_in_group)

    @workflow
    async def count(self) -> int:
        await step(context().island.counter("count").increment)
        await context().receive("go")
        return await step.options(detached=True)(abs, -7)

    @paxos_ray.query(live=True)
    def is_open(self) -> bool:
        return True

    def later(self) -> None:
        context().after(1_000, self.rounds, 1)


@paxos_ray.replicated
class Desk:
    def pass_on(self, order: Any) -> None:
        with span("in a citizen"):
            order.simple.send()


@pytest.fixture
def exported(monkeypatch: pytest.MonkeyPatch) -> InMemorySpanExporter:
    return export_to_memory(monkeypatch)


@pytest.fixture
def island() -> Iterator[testing.LocalIsland]:
    with testing.island("shop") as made:
        yield made


@pytest.fixture
def orders(island: Any) -> Any:
    return island.actors("orders", Order, hosts=1, limits={"one": paxos_ray.Limit(at_once=1)})


def outcomes(spans: list[ReadableSpan]) -> list[tuple[Any, bool]]:
    return [(dict(each.attributes or {})["paxos_ray.outcome"], each.status.is_ok) for each in spans]


def arguments_of(island: Any, run: Any) -> bytes:
    query = "orders", "actors.run_page", (encode_key(run.key), run.id, False, 0)
    page = RunPage.parse(island._client.read(query).result(LIMIT_S))
    return Entry.unpack(page.rows[0]).payload


def test_a_run_is_one_trace_with_its_steps_and_children(
    island: Any, orders: Any, exported: Any
) -> None:
    mailers = island.actors("mailers", Mailer, hosts=1)
    exported.clear()
    with span("request"):
        run = orders[7].everything.start(mailers)
    run.result(LIMIT_S)
    ended(exported, "run mailers.mail", 3)
    (own,) = ended(exported, "run orders.everything")
    top = "request > start orders.everything"
    assert leaves(exported) == [
        f"{top} > start mailers.mail > step work > sent child",
        f"{top} > start mailers.mail > step work > started child",
        f"{top} > start work > detached",
        f"{top} > start work > step work",
        f"{top} > step mailers.mail > mail mailers > start mailers.mail > step work > called child",
        f"{top} > step mailers.note > note mailers > plain method",
        f"{top} > step result",
        f"{top} > step work > sync",
        f"{top} > step work_async > async",
    ]
    assert dict(own.attributes or {}) == {
        "paxos_ray.island": "shop",
        "paxos_ray.group": "orders",
        "paxos_ray.key": "7",
        "paxos_ray.run": run.id,
        "paxos_ray.retries": 0,
        "paxos_ray.outcome": "completed",
    }
    (attempt,) = named(exported, "step work_async")
    assert own.start_time <= attempt.start_time < attempt.end_time <= own.end_time
    assert attempt.attributes["work"] == "async"


@pytest.mark.parametrize("way", ["call", "send", "delayed", "large start", "large call"])
def test_each_way_to_start_a_run_keeps_the_trace(
    island: Any, orders: Any, exported: Any, way: str
) -> None:
    method = orders[0].simple
    large = bytes(MESSAGE_BYTES + 1) if "large" in way else b""
    ways = {
        "send": method.send,
        "delayed": method.options(delay_ms=1).send,
        "large start": method.start,
    }
    exported.clear()
    with span("request"):
        ways.get(way, method)(large)
    island.advance(1)
    ended(exported, "run orders.simple")
    caller = "request > simple orders" if "call" in way else "request"
    assert f"{caller} > start orders.simple > step work > simple" in leaves(exported)
    assert len({each.context.trace_id for each in exported.get_finished_spans()}) == 1


@pytest.mark.parametrize("way", ["__call__", "send", "start"])
def test_the_largest_arguments_have_space_for_the_header(
    orders: Any, exported: Any, way: str
) -> None:
    overhead = len(pickle.dumps(((bytes(MESSAGE_BYTES),), {}), 5)) - MESSAGE_BYTES
    with span("request"):
        getattr(orders[0].simple, way)(bytes(MESSAGE_BYTES - overhead))
    assert outcomes(ended(exported, "run orders.simple")) == [("completed", True)]


def test_large_results_start_no_traces(orders: Any, exported: Any) -> None:
    exported.clear()
    orders[0].large.start().result(LIMIT_S)
    ended(exported, "run orders.large")
    assert leaves(exported) == ["start orders.large > step bytes"]


def test_a_replicated_method_passes_no_trace_on(island: Any, orders: Any, exported: Any) -> None:
    """Its citizens would store different bytes."""
    desk = island.deploy("desk", Desk)
    with span("request"):
        desk.pass_on(orders[0])
    (run,) = ended(exported, "start orders.simple")
    assert run.parent is None


def test_the_run_of_a_timer_starts_a_trace_that_its_continuation_keeps(
    island: Any, orders: Any, exported: Any
) -> None:
    exported.clear()
    with span("request"):
        orders[0].later()
    island.advance(1_000)
    runs = ended(exported, "run orders.rounds", 2)
    assert outcomes(runs) == [("continued", True), ("completed", True)]
    assert leaves(exported) == [
        "request > later orders",
        "start orders.rounds > step work > round 0",
        "start orders.rounds > step work > round 1",
    ]


def test_a_replay_repeats_no_span(island: Any, orders: Any, exported: Any) -> None:
    exported.clear()
    with span("request"):
        run = orders[0].phases.start()
    until(lambda: run.status().state == "waiting")
    island.kill_hosts()
    assert not paxos_ray.check_runs(orders, Order).problems
    run.signal("go")
    ended(exported, "run orders.phases")
    ended(exported, "run orders.simple")
    ended(exported, "waiting phase")  # when the killed host has dropped the run
    top = "request > start orders.phases"
    assert leaves(exported) == [
        f"{top} > first phase > step work > first",
        f"{top} > last phase > step work > third",
        f"{top} > start orders.simple > step work > simple",
        f"{top} > step work > second",
        f"{top} > waiting phase",
    ]


def test_the_next_host_reports_a_lost_attempt(island: Any, orders: Any, exported: Any) -> None:
    exported.clear()
    orders[0].gated.start()
    ended(exported, "gated")
    island.kill_hosts()
    ended(exported, "gated", 2)
    island.counter("gate").increment()
    ended(exported, "run orders.gated")
    path = "start orders.gated > step work_until_open > gated"
    assert leaves(exported) == [path] * 2
    attempts = named(exported, "step work_until_open")
    assert outcomes(attempts) == [("interrupted", True), ("lost", False), ("completed", True)]
    assert [each.attributes["paxos_ray.attempt"] for each in attempts] == [1, 1, 2]
    assert attempts[1].attributes["error.type"] == "lost"


def test_a_detached_attempt_has_one_span_whoever_dies(
    island: Any, orders: Any, exported: Any
) -> None:
    exported.clear()
    orders[0].gated.start(is_detached=True)
    ended(exported, "gated")
    island.kill_detached_steps()
    ended(exported, "gated", 2)
    island.kill_hosts()
    island.counter("gate").increment()
    ended(exported, "run orders.gated")
    top = "start orders.gated > start work_until_open"
    assert leaves(exported) == [f"{top} > gated"] * 2 + [f"{top} > step work_until_open"] * 2
    assert len(named(exported, "start work_until_open")) == 1
    attempts = named(exported, "step work_until_open")
    assert outcomes(attempts) == [("lost", False), ("completed", True)]


def test_errors_are_marked_and_a_retry_keeps_the_trace(
    island: Any, orders: Any, exported: Any
) -> None:
    exported.clear()
    with span("request"):
        run = orders[0].declined.start()
    with pytest.raises(ValueError, match="declined"):
        run.result(LIMIT_S)
    island.counter("gate").increment()
    run.retry()
    runs = ended(exported, "run orders.declined", 2)
    assert outcomes(runs) == [("failed", False), ("completed", True)]
    attempts = named(exported, "step fail_until_open")
    assert outcomes(attempts) == [("failed", False), ("failed", False), ("completed", True)]
    for failed in (runs[0], attempts[0]):
        assert failed.status.description == "ValueError: the card"
        assert "in fail_until_open" in failed.events[0].attributes["exception.stacktrace"]
    assert leaves(exported) == [
        "request > start orders.declined > before > step work > reserve",
        *["request > start orders.declined > step fail_until_open"] * 3,
    ]


def test_a_timeout_is_an_error(orders: Any, exported: Any) -> None:
    orders[0].slow.start()
    (attempt,) = ended(exported, "step sleep")
    assert attempt.status.description.startswith("TimedOut: the step sleep was cancelled")
    assert attempt.attributes["paxos_ray.label"] == "nap"
    assert attempt.attributes["error.type"] == "TimedOut"


@pytest.mark.parametrize("force", [False, True])
def test_a_cancellation_is_no_error(orders: Any, exported: Any, force: bool) -> None:
    exported.clear()
    run = orders[0].gated.start()
    ended(exported, "gated")
    run.cancel(force=force)
    spans = ended(exported, "run orders.gated") + named(exported, "step work_until_open")
    assert outcomes(spans) == [("cancelled", True)] * 2
    assert leaves(exported) == ["start orders.gated > step work_until_open > gated"]


def test_waiting_for_a_limit_is_no_attempt(orders: Any, exported: Any) -> None:
    orders[0].limited()
    ended(exported, "run orders.limited")
    assert [each.attributes["paxos_ray.attempt"] for each in named(exported, "step work")] == [
        1
    ] * 3


def test_a_caller_that_is_not_sampled_has_no_spans(island: Any, orders: Any, exported: Any) -> None:
    mailers = island.actors("mailers", Mailer, hosts=1)
    exported.clear()
    with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(1, 2, is_remote=True))):
        orders[0].everything.start(mailers).result(LIMIT_S)
    until(lambda: len(list(mailers.runs("completed"))) == 3)
    orders[1].simple.start()
    ended(exported, "run orders.simple")
    assert leaves(exported) == ["start orders.simple > step work > simple"]


def test_the_sampler_of_a_host_decides_only_without_a_caller(
    orders: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    exported = export_to_memory(monkeypatch, TracerProvider(ParentBased(ALWAYS_OFF)))
    orders[0].rounds.start(1).result(LIMIT_S)
    state = trace.TraceState([("vendor", "7")])
    caller = trace.SpanContext(1, 2, True, trace.TraceFlags(trace.TraceFlags.SAMPLED), state)
    with trace.use_span(trace.NonRecordingSpan(caller)):
        orders[0].simple.start()
    (run,) = ended(exported, "run orders.simple")
    assert leaves(exported) == ["? > start orders.simple > step work > simple"]
    assert run.context.trace_state == state


def test_calls_from_other_traces_are_the_same_calls(orders: Any, exported: Any) -> None:
    for key, name in enumerate(("first", "second")):
        with span(name):
            orders[0].simple.options(run_id="same").start(b"x").result(LIMIT_S)
            orders[0].simple.options(idempotency_key="call")(b"x")
            orders[0].simple.options(idempotency_key="message").send(b"x")
        orders[0].rounds(0)
        ended(exported, "run orders.rounds", key + 1)
    assert len(named(exported, "run orders.simple")) == 3


def test_tracing_can_start_during_a_run(
    island: Any, orders: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = orders[0].phases.start()
    until(lambda: run.status().state == "waiting")
    assert arguments_of(island, run) == pickle.dumps(((), {}), 5)
    exported = export_to_memory(monkeypatch)
    island.kill_hosts()
    run.signal("go")
    assert outcomes(ended(exported, "run orders.phases")) == [("completed", True)]
    assert "? > start orders.phases > step work > second" in leaves(exported)
    assert not named(exported, "first phase")


def test_arguments_cannot_pass_for_a_header() -> None:
    assert header_in(pickle.dumps(((b"\0trace1 00-1-2-01\0",), {}), 5)) == ""


def test_spans_do_not_pile_up_behind_an_exporter_that_hangs(
    monkeypatch: pytest.MonkeyPatch, orders: Any, exported: Any
) -> None:
    monkeypatch.setattr(host_spans, "_room", threading.Semaphore(2))
    is_back = threading.Event()
    host_spans._exporting().submit(is_back.wait, LIMIT_S)
    for _ in range(5):
        orders[0].simple()
    is_back.set()
    host_spans.flush_spans()
    assert len(named(exported, "run orders.simple")) <= 2
    exported.clear()
    orders[0].simple()
    ended(exported, "run orders.simple")


@pytest.mark.parametrize("part", ["sampler", "on_start", "on_end"])
@pytest.mark.may_log("OSError: it is broken")
def test_a_broken_sampler_or_processor_does_no_harm(
    orders: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, part: str
) -> None:
    processor = SynchronousMultiSpanProcessor()  # newer SDKs catch the errors of its members
    setattr(processor, part, Mock(side_effect=OSError("it is broken")))
    sampler = Picky("", raises=True) if part == "sampler" else None
    provider = TracerProvider(sampler, active_span_processor=processor)
    export_to_memory(monkeypatch, provider)
    run = orders[0].count.start()
    run.signal("go")
    until(lambda: run.status().state in ("completed", "paused", "failed"))
    assert run.status().state == "completed"
    assert caplog.text.count("OSError: it is broken") == 1


def test_a_sampler_is_asked_once_for_each_span(
    island: Any, orders: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    sampler = Picky("step count")
    exported = export_to_memory(monkeypatch, TracerProvider(sampler))
    run = orders[0].count.start()
    until(lambda: run.status().state == "waiting")
    island.kill_hosts()
    assert not paxos_ray.check_runs(orders, Order).problems
    run.signal("go")
    ended(exported, "run orders.count")
    assert sampler.asked == [
        "start orders.count",
        "step count.increment",
        "increment count",
        "start abs",
        "step abs",
        "run orders.count",
    ]
    assert leaves(exported) == ["start orders.count > start abs > step abs"]


def test_steps_below_a_dropped_span_are_dropped(
    orders: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    exported = export_to_memory(monkeypatch, TracerProvider(Picky("before")))
    with pytest.raises(ValueError, match="declined"):
        orders[0].declined()
    ended(exported, "run orders.declined")
    assert not named(exported, "step work")


def test_a_sampler_by_ratio_repeats_no_span(orders: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    exported = export_to_memory(monkeypatch, TracerProvider(TraceIdRatioBased(1 - 1e-12)))
    orders[0].phases.start().signal("go")
    ended(exported, "run orders.phases")
    assert len(named(exported, "first phase")) == 1


@pytest.mark.parametrize("is_detached", [False, True])
def test_failures_have_the_type_of_their_error(
    orders: Any, exported: Any, is_detached: bool
) -> None:
    with pytest.raises(ExceptionGroup):
        orders[0].grouped(is_detached)
    for failed in ended(exported, "run orders.grouped") + ended(exported, "step fail_in_group"):
        assert failed.attributes["error.type"] == "ExceptionGroup"
        assert failed.status.description == "ExceptionGroup: both (2 sub-exceptions)"


def test_a_shutdown_exports_the_spans(island: Any, orders: Any, exported: Any) -> None:
    batched = InMemorySpanExporter()
    provider: Any = trace.get_tracer_provider()
    provider.add_span_processor(BatchSpanProcessor(batched, schedule_delay_millis=3_600_000))
    orders[0].simple()
    ended(exported, "run orders.simple")
    island.shutdown()
    assert named(batched, "run orders.simple")
    provider.shutdown()


def test_the_replay_for_a_live_query_makes_no_span(island: Any, orders: Any, exported: Any) -> None:
    run = orders[1].phases.start()
    until(lambda: "go" in (run.status().waits_for or ""))
    island.kill_hosts()
    assert orders[1].is_open()
    run.cancel(force=True)
    ended(exported, "run orders.phases")
    names = [each.name for each in exported.get_finished_spans()]
    assert (names.count("first phase"), names.count("step work")) == (1, 1)
