"""A group whose runs are open in every way that release 0.12.0 knows, and a program for it."""

import time

import paxos_ray
from paxos_ray import Limit, context, step

LIMIT_S = 90
RUN_ID = "open"
KEYS = ("detached", "next", "in_host", "rated", "parent", "child", "queued")


def train():
    """Runs until the counter `go` is raised. Returns the checkpoint that it has begun with."""
    resumed = context().last_checkpoint
    if resumed is None:
        context().emit("begun")
        context().checkpoint({"epoch": 7})
        context().island.counter("checkpoints").increment()
    while not context().island.counter("go").value() and not context().is_cancelled:
        time.sleep(0.2)
    return resumed


def pay():
    context().island.counter("payments").increment()


class Pipeline:
    def __init__(self):
        self.firings = []

    def schedule(self):
        context().cron("* * * * *", self.fire, zone="Europe/Berlin", name="minutely")

    def fire(self):
        self.firings.append(context().scheduled_time.timestamp())

    @paxos_ray.query
    def fired(self):
        return self.firings

    @paxos_ray.workflow
    async def train(self, **options):
        await step(pay)
        return await step.options(label="training", **options)(train)

    @paxos_ray.workflow
    async def rated(self):
        return [await step.options(limit="model")(abs, -number) for number in (1, 2)]

    @paxos_ray.workflow
    async def parent(self):
        child = await step(context().actors["child"].child.options(run_id=RUN_ID).start)
        return await step(child.result)

    @paxos_ray.workflow
    async def child(self):
        await step(pay)
        return await context().receive("go")


def wait_for(condition):
    deadline = time.monotonic() + LIMIT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def begin(island):
    """Start the runs, and wait until they can get no further."""
    limits = {"gpu": Limit(at_once=1), "model": Limit(per_minute=1)}
    group = island.actors("pipelines", Pipeline, hosts=1, max_runs=6, limits=limits, drain_s=1)
    group["clock"].schedule()
    group["detached"].train.options(run_id=RUN_ID).start(detached=True, limit="gpu")
    group["in_host"].train.options(run_id=RUN_ID).start()
    wait_for(lambda: island.counter("checkpoints").value() == 2)
    group["next"].train.options(run_id=RUN_ID).start(detached=True, limit="gpu")
    group["rated"].rated.options(run_id=RUN_ID).start()
    group["parent"].parent.options(run_id=RUN_ID).start()
    wait_for(lambda: island.counter("payments").value() == 4)
    wait_for(lambda: group.run("child", RUN_ID).status().waits_for == "the signal 'go'")
    group["queued"].train.options(run_id=RUN_ID).start()
    wait_for(lambda: [limit.waiting for limit in group.status().limits.values()] == [1, 1, 1])


def finish(island):
    """Let all runs end. Returns the result of each, and the states of its steps' attempts."""
    group = island.actors("pipelines", limits={"model": Limit()})
    runs = {key: group.run(key, RUN_ID) for key in KEYS}
    island.counter("go").increment()
    runs["child"].signal("go", "signal")
    results = {key: run.result(LIMIT_S) for key, run in runs.items()}
    attempts = {
        key: [[attempt.state for attempt in each.attempts] for each in run.steps()]
        for key, run in runs.items()
    }
    return results, attempts
