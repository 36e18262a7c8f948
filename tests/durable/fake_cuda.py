"""A stand-in for `torch.cuda`, whose context stays broken after an error, and an actor on it."""

import asyncio
import os
import sys
import time
from pathlib import Path
from types import ModuleType

from paxos_ray import context, query, step, workflow


class FakeCuda(ModuleType):
    is_used = False
    is_broken = False
    calls = 0
    errors = 0

    def is_initialized(self):
        return self.is_used

    def synchronize(self):
        self.is_used = True
        self.calls += 1
        if self.is_broken:
            self.errors += 1
            raise RuntimeError("CUDA error: device-side assert triggered")


def fake_modules():
    return {"torch": ModuleType("torch"), "torch.cuda": FakeCuda("torch.cuda")}


def model_class():
    """Return a class that is deployed by value. In a host's process, it installs the stand-in."""

    def compute(is_bad=False, started=None):
        if "torch" not in sys.modules:
            sys.modules.update(fake_modules())
        cuda = sys.modules["torch.cuda"]
        if started is not None and not os.path.exists(started):  # only the first time
            Path(started).touch()
            while cuda.errors < 2:  # the culprit's, and that of the host's probe
                time.sleep(0.01)
            time.sleep(0.05)
        cuda.is_broken |= is_bad
        cuda.synchronize()
        return os.getpid()

    async def compute_async(started):
        return await asyncio.to_thread(compute, False, started)

    class Model:
        def __init__(self):
            self.count = 0

        def compute(self, is_bad=False, started=None):
            self.count += 1
            return compute(is_bad, started)

        @query
        def peek(self):
            return compute(is_bad=True)

        def delegate(self):
            return context().actors["callee"].compute(True)

        @workflow
        async def delegate_in_step(self):
            return await step.options(attempts=1)(context().actors["callee"].compute, True)

        def refuse(self):
            raise ValueError("not today")

        @query
        def total(self):
            return self.count

        @workflow
        async def train(self, is_bad=False, started=None):
            return await step.options(attempts=1)(compute, is_bad, started)

        @workflow
        async def train_async(self, started):
            return await step.options(attempts=1)(compute_async, started)

    return Model
