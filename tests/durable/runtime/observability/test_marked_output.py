"""What runs write to the streams of their host can be found again, run by run."""

import asyncio
import io
import json
import logging
import sys
from logging.handlers import QueueHandler, QueueListener
from queue import Queue

import pytest

from paxos_ray import context, step, testing, workflow
from paxos_ray.durable.runtime.observability.log_records import show_attributes
from paxos_ray.durable.runtime.observability.marked_output import MarkingBuffer
from paxos_ray.durable.workflows.diagnostics.marked_lines import MAX_LINE_BYTES
from paxos_ray.island.run_logs import log_sources
from paxos_ray.transport.log_files import records_with
from tests.support.soon import SOON_S, until

log = logging.getLogger("writer")


def write(*pieces):
    for piece in pieces:
        stream = sys.stdout.buffer if isinstance(piece, bytes) else sys.stdout
        stream.write(piece)
        stream.flush()


async def spell(word):
    for letter in f"{word}\n":
        write(letter)
        await asyncio.sleep(0.001)


class Writer:
    def plain(self, text):
        write(text)

    @workflow
    async def steps(self, *steps):
        for pieces in steps:
            await step(write, *pieces)

    @workflow
    async def together(self, *words):
        await asyncio.gather(*(step(spell, word) for word in words))

    @workflow
    async def wait(self):
        write("before\n")
        await context().receive("go")
        write("after\n")

    @workflow
    async def warn(self):
        log.warning("one\n two")


class Host:
    def __init__(self, island, monkeypatch):
        self.writers = island.actors("writers", Writer, hosts=1)
        self.file = io.TextIOWrapper(io.BytesIO(), "utf-8")
        self.buffer = MarkingBuffer(self.file)
        monkeypatch.setattr(sys, "stdout", self.buffer.text)

    def output(self, run, suffix="(?!-replay)"):
        run.result(SOON_S)
        mark = log_sources(run).mark + suffix
        return b"".join(records_with(mark.encode(), io.BytesIO(self.file.buffer.getvalue())))


@pytest.fixture
def island():
    with testing.island() as island:
        yield island


@pytest.fixture
def new_host(island, monkeypatch):
    """Pytest sets `sys.stdout` again between the fixtures and a test."""
    return lambda: Host(island, monkeypatch)


def test_concurrent_runs_and_steps_keep_their_lines(new_host):
    host = new_host()
    runs = {key: host.writers[key].together.start(key * 9, key.upper() * 9) for key in "abc"}
    for key, run in runs.items():
        assert sorted(host.output(run).decode().split()) == [key.upper() * 9, key * 9]


def test_strings_and_bytes_come_back_as_they_were_written(new_host):
    host = new_host()
    host.writers["a"].plain("of no run")
    run = host.writers["a"].steps.start(["a\n\n  b", b"\xff\n", '{"no json}\n'])
    assert host.output(run) == b'a\n\n  b\xff\n{"no json}\n'
    assert host.file.buffer.getvalue().startswith(b"of no run\na [paxos_mark=")


def test_a_line_of_json_remains_valid(new_host):
    host = new_host()
    run = host.writers["a"].steps.start(['{"a": 1}', "\n"])
    assert host.output(run) == b'{"a": 1}\n'
    assert json.loads(host.file.buffer.getvalue()) == {"a": 1, "paxos_mark": log_sources(run).mark}


def test_an_incomplete_line_ends_before_the_next_step_or_after_a_while(new_host):
    host = new_host()
    run = host.writers["a"].steps.start(["first"], ["second\nthird"])
    run.result(SOON_S)
    host.buffer.flush_old()
    assert host.output(run) == b"first\nsecond\n"
    host.buffer.flush_old()
    assert host.output(run) == b"first\nsecond\nthird\n"


def test_an_endless_line_is_broken(new_host):
    host = new_host()
    run = host.writers["a"].steps.start(["x" * (MAX_LINE_BYTES + 1)])
    assert list(map(len, host.output(run).split())) == [MAX_LINE_BYTES, 1]


def test_the_lines_of_a_replay_are_set_apart(island, new_host):
    host = new_host()
    run = host.writers["a"].wait.start()
    until(lambda: run.status().state == "waiting")
    island.kill_hosts()
    run.signal("go")
    assert host.output(run) == b"before\nafter\n"
    assert host.output(run, "-replay").startswith(b"before\n")


@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize("prefix", ["app", "%(paxos_mark)s"])
def test_a_record_of_any_format_is_found_once(new_host, monkeypatch, prefix, is_queued):
    host = new_host()
    monkeypatch.setattr(logging.StreamHandler, "format", logging.StreamHandler.format)
    show_attributes.__wrapped__()
    handler = logging.StreamHandler(sys.stdout)
    handler.setFormatter(logging.Formatter(f"{prefix} %(message)s"))
    listener = QueueListener(Queue(), handler)
    monkeypatch.setattr(log, "handlers", [QueueHandler(listener.queue) if is_queued else handler])
    run = host.writers["a"].warn.start()
    run.result(SOON_S)
    listener.start()
    listener.stop()
    host.output(host.writers["b"].steps.start(["  indented, but of another run\n"]))
    expected = f"{prefix} one\n two\n" % {"paxos_mark": log_sources(run).mark}
    assert host.output(run).decode() == expected
