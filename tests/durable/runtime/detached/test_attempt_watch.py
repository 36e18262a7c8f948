"""How a host follows a detached step that waits for resources."""

import asyncio
from types import SimpleNamespace

from paxos_ray.durable.runtime.detached.attempt_watch import MAX_WAITS_PER_READ, AttemptWatch
from paxos_ray.durable.workflows.steps import Attempt, Step, StepOptions, Target
from paxos_ray.machines.actors.calls import is_change
from paxos_ray.machines.actors.schema.step_rows import (
    ASKED,
    CLAIMED,
    LOST,
    AttemptRecord,
    AttemptView,
)

WAITS = 1_000


class World:
    """A store and a process. `change` is called with it after `WAITS` waits."""

    def __init__(self, change):
        step = Step("train:0:1", print, Target("train"), StepOptions(), None, None, is_new=True)
        self.attempt = Attempt(step, 1, SimpleNamespace(key="a"), "run", is_detached=True)
        self.record = AttemptRecord(step.key, "", 0, 0)
        self.change = change
        self.end = ""
        self.waits = 0
        self.reads = 0

    def follow(self):
        watch = AttemptWatch("jobs", self.attempt, self.ask, self, self.kill, self.observe)
        return asyncio.run(watch.outcome())

    async def ask(self, operation):
        _, method, arguments = operation
        if method == "actors.give_up_attempt" and arguments[1] == self.record.state:
            self.record = self.record._replace(state=LOST, outcome=arguments[2])
        self.reads += not is_change(operation)
        return self.record and AttemptView(self.record, 0, [], False).plain()

    def observe(self, record):
        self.attempt.is_left = not self.end

    def named(self, name):
        return self

    async def start(self, options, job):
        pass

    async def kill(self):
        pass

    async def wait(self):
        self.waits += 1
        if self.waits == WAITS:
            self.change(self)
            return self.end
        return self.end and "Ray does not have it"


def claim(world):
    assert world.record.state == ASKED
    world.record = world.record._replace(state=CLAIMED)


def test_a_long_wait_costs_few_reads():
    world = World(claim)
    world.follow()
    assert world.reads < WAITS / 10
    assert world.waits <= WAITS + MAX_WAITS_PER_READ


def test_a_cancellation_is_followed_immediately():
    def cancel(world):
        world.attempt.is_over = True
        world.record = None

    world = World(cancel)
    world.follow()
    assert world.waits == WAITS


def test_a_process_that_dies_between_two_reads_keeps_its_reason():
    def crash(world):
        claim(world)
        world.end = "out of memory"

    assert World(crash).follow().error == "out of memory"
