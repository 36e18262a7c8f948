"""The header of a trace after pickled arguments, and the traces in journals."""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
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
from tests.released.installed import unpacked
from tests.support.soon import SOON_S, until
from tests.support.spans import export_to_memory, named

CONTEXT = trace.SpanContext(0xAB, 0xCD, True, trace.TraceFlags(1), trace.TraceState([("a", "b")]))
HEADER = b"\0trace1 00-000000000000000000000000000000ab-00000000000000cd-01 a=b\0"
ARGUMENTS = b"\x80\x05K\x07\x85}\x86."  # ((7,), {})

SEED = "3-" + "7" * 32
TRACE_ID = 0x39E515AC5DF925D8E4DB5F6F6CD7C952
"""Release 0.13.0 has given this trace to a run with that seed and without a caller."""

OLD_HOST = f"""
import paxos_ray
from paxos_ray import testing
from paxos_ray.durable import large_values
from paxos_ray.machines.actors.keys import encode_key

class Job:
    @paxos_ray.workflow
    async def echo(self, value):
        return await paxos_ray.step(repr, value)

with testing.island() as island:
    jobs = island.actors("jobs", Job)
    start = encode_key(0), "run", "echo", {ARGUMENTS + HEADER!r}, b"", False
    island._client.write(("jobs", "actors.start_run", start)).result()
    print(paxos_ray.__version__, jobs.run(0, "run").result(30))

    placeholder = large_values.placeholder
    def with_header(*args, **kwargs):
        pickled, line_break, reference = placeholder(*args, **kwargs).rpartition(b"\\n")
        return pickled + {HEADER!r} + line_break + reference
    paxos_ray.durable.handles.placeholder = with_header
    print(len(jobs[0].echo.start("x" * 5_000_000).result(30)))
"""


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


@pytest.mark.slow
def test_an_earlier_release_ignores_it() -> None:
    release = unpacked("0.12.0")
    ran = subprocess.run(
        [sys.executable, "-c", OLD_HOST],
        cwd=release,
        env={**os.environ, "PYTHONPATH": str(release)},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert ran.stdout.split() == ["0.12.0", "7", "5000002"], ran.stderr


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
