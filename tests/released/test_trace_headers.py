"""The header of a trace after pickled arguments, and the traces in journals."""

from __future__ import annotations

import pickle
from unittest.mock import Mock

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ALWAYS_ON, ParentBased

from paxos_ray import context, step, testing, workflow
from paxos_ray.client.tracing import from_header
from paxos_ray.durable.data.trace_headers import header_in, with_header
from paxos_ray.durable.runtime.activations import Activations
from paxos_ray.durable.workflows import journal
from paxos_ray.machines.actors.runs.values import PLACEHOLDER
from tests.support.soon import SOON_S, until
from tests.support.spans import export_to_memory, named

CONTEXT = trace.SpanContext(0xAB, 0xCD, True, trace.TraceFlags(1), trace.TraceState([("a", "b")]))
HEADER = b"\0trace1 00-000000000000000000000000000000ab-00000000000000cd-01 a=b\0"
ARGUMENTS = b"\x80\x05K\x07\x85}\x86."  # ((7,), {})

SEED = "3-" + "7" * 32
TRACE_ID = 0x39E515AC5DF925D8E4DB5F6F6CD7C952
"""Release 0.13.0 has given this trace to a run with that seed and without a caller."""


@pytest.mark.parametrize(
    ("pickled", "reference"), [(ARGUMENTS, b""), (PLACEHOLDER + b")R.", b'\n{"size": 1}')]
)
def test_the_format_stays(pickled: bytes, reference: bytes) -> None:
    stored = pickled + HEADER + reference
    assert with_header(pickled + reference, CONTEXT) == stored
    assert from_header(trace, header_in(stored)) == CONTEXT
    assert header_in(pickled + reference) == ""


@pytest.mark.parametrize("header", ["00-ab", "00-0-0-01", "00-x-y-01", "00-1-2-3-4"])
def test_a_damaged_header_is_ignored(header: str) -> None:
    assert from_header(trace, header) is None


def test_the_fields_of_an_entry_stay() -> None:
    entry = journal.Entry(journal.ERROR, spans=(("", "00-ab-cd-01"),), error_type="KeyError")
    assert pickle.loads(entry.pack())[26:] == ((("", "00-ab-cd-01"),), "KeyError")


class Job:
    @workflow
    async def work(self) -> None:
        for number in range(3):
            await context().receive(f"part {number}")
            await step(abs, number)


@pytest.mark.parametrize("is_sampled", [True, False])
def test_an_open_run_without_a_header_keeps_its_trace(
    monkeypatch: pytest.MonkeyPatch, is_sampled: bool
) -> None:
    """Release 0.13.0 has stored nothing for its trace, like a host without a provider."""
    monkeypatch.setattr(
        Activations, "_start_entry", lambda _, data: journal.Entry(journal.START, SEED, data)
    )
    sampler = Mock(wraps=ALWAYS_ON if is_sampled else ALWAYS_OFF)
    with testing.island() as island:
        run = island.actors("jobs", Job, hosts=1)[0].work.start()
        until(lambda: run.status().state == "waiting")
        island.kill_hosts()
        exported = export_to_memory(monkeypatch, TracerProvider(ParentBased(sampler)))
        run.signal("part 0")
        run.signal("part 1")
        until(lambda: [each.state for each in run.steps()] == ["completed"] * 2)
        island.kill_hosts()
        run.signal("part 2")
        run.result(SOON_S)
    assert sampler.should_sample.call_count == 1
    assert len(named(exported, "start jobs.work")) == is_sampled
    ids = {each.context.trace_id for each in exported.get_finished_spans()}
    assert ids == ({TRACE_ID} if is_sampled else set())
