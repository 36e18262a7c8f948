"""An actor class and helpers for tests that stop an island while it is working."""

import signal
import time

import pytest

import paxos_ray
from paxos_ray import step
from paxos_ray.island.island import Island
from tests.support.soon import SOON_S, until

LONG_GRACE_S = 4 * SOON_S


def work(folder, name):
    """Count the start, wait for the file `go`, and fail if the file `broken` exists."""
    with (folder / name).open("a") as starts:
        starts.write(".")
    while not (folder / "go").exists():
        time.sleep(0.005)
    if (folder / "broken").exists():
        raise OSError("the client is closed")
    return name


def call_child(folder):
    work(folder, "parent")
    return paxos_ray.attach("shop").actors("jobs")["child"].run(folder, "child")


class Job:
    count = 0

    def add(self, seconds=0):
        time.sleep(seconds)
        self.count += 1
        return self.count

    def handle(self, folder, name):
        return work(folder, name)

    @paxos_ray.workflow
    async def run(self, folder, name, **options):
        return await step.options(**options)(work, folder, name)

    @paxos_ray.workflow
    async def parent(self, folder, detached):
        return await step.options(detached=detached)(call_child, folder)

    @paxos_ray.workflow
    async def listen(self):
        return await paxos_ray.context().receive("word")


def start_stopping(island, threads):
    stopping = threads.submit(island.shutdown)
    guards = island._running.shutdown.state.guards
    until(lambda: all(guard._steps.is_draining for guard in guards.copy()))
    return stopping


def press_ctrl_c():
    with pytest.raises(KeyboardInterrupt):
        signal.raise_signal(signal.SIGINT)


def other_client(island):
    return Island("shop", island._running.new_client()).actors("jobs")
