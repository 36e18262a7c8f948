"""The header of a trace after pickled arguments, in its format 1."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
from opentelemetry import trace

from paxos_ray.client.tracing import from_header
from paxos_ray.durable.data.trace_headers import header_in, with_header
from paxos_ray.machines.actors.runs.values import PLACEHOLDER
from tests.released.installed import unpacked

CONTEXT = trace.SpanContext(0xAB, 0xCD, True, trace.TraceFlags(1), trace.TraceState([("a", "b")]))
HEADER = b"\0trace1 00-000000000000000000000000000000ab-00000000000000cd-01 a=b\0"
ARGUMENTS = b"\x80\x05K\x07\x85}\x86."  # ((7,), {})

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
