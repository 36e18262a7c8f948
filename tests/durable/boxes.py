"""An actor for tests of out-of-band buffers, and a count of the chunks that its host moves."""

import sys
from collections import deque

import pytest

from paxos_ray import context, query, workflow
from paxos_ray.durable.data.buffer_index import BUFFERS
from paxos_ray.durable.host.turns.outcomes import OutcomeRecorder
from paxos_ray.durable.states.state_buffers import Buffers

np = pytest.importorskip("numpy")

MB = 1 << 20


def noise(size, seed=0):
    return np.random.default_rng(seed).integers(0, 255, size, np.uint8)


def _names(box):
    """Return the globals for a box's code, including the libraries that the test has imported."""
    aliases = {"pd": "pandas", "pa": "pyarrow", "torch": "torch"}
    libraries = {alias: sys.modules.get(name) for alias, name in aliases.items()}
    return {"self": box, "np": np, "noise": noise, "deque": deque, "MB": MB, **libraries}


class Box:
    """Runs the code that a test passes, with the actor as `self`."""

    def run(self, code):
        exec(code, _names(self))

    def fail(self, code):
        self.run(code)
        raise ValueError("on purpose")

    @query
    def get(self, code):
        return eval(code, _names(self))

    @query(waits=False)
    def peek(self, code):
        return self.get(code)

    @query(live=True)
    def live(self, code):
        return self.get(code)

    @workflow
    async def later(self, code):
        self.run(code)
        if await context().receive("go"):
            raise ValueError("on purpose")


class Traffic:
    """Counts the chunks that hosts write, and how often they read an actor's buffers."""

    def __init__(self, monkeypatch):
        self._written = 0
        self.reads = 0
        record, read = OutcomeRecorder.record, Buffers.read

        def counted_record(recorder, turn, outcome):
            chunks = [each.items for each in outcome.items if each.collection == BUFFERS]
            self._written += sum(map(len, chunks))
            record(recorder, turn, outcome)

        def counted_read(*args):
            self.reads += 1
            return read(*args)

        monkeypatch.setattr(OutcomeRecorder, "record", counted_record)
        monkeypatch.setattr(Buffers, "read", counted_read)

    def chunks_of(self, box, code):
        before = self._written
        box.run(code)
        return self._written - before
