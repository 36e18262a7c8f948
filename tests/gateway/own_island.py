"""Checks for actors whose code attaches to a gateway of the island that runs them."""

from contextlib import suppress

import pytest

import paxos_ray
from paxos_ray import CircularCall, TimedOut, context, step, workflow
from tests.durable.trips import note
from tests.support.gateways import SECRET
from tests.support.soon import SOON_S, until


def shop(place):
    return paxos_ray.attach("shop", **place)


def place_of(gateway):
    return {"address": gateway.url, "secret": SECRET}


def record(text):
    context().island.actors("desks")[context().key + " log"].record(text)


def call(place, key):
    shop(place).actors("desks")[key].book(timeout_s=1)


async def wait(place, key):
    run = await shop(place).actors("desks")[key].book.start_async()
    await run.result_async(0)


def ask(place, key):
    shop(place).actors("desks").run(key, "desk").ask("book", timeout_s=0)


class Desk:
    def __init__(self):
        self.records = []

    def record(self, text):
        self.records.append(text)

    def read(self):
        return self.records

    def notify(self, place):
        shop(place).actors("desks")[context().key].record.send("sent")

    def visit(self, place, *keys):
        return shop(place).actors("desks")[keys[0]].visit(place, *keys[1:])

    @workflow
    async def book(self):
        await context().receive("approval")

    @workflow
    async def trip(self, place, way, **options):
        with suppress(TimedOut):
            function = {"call": call, "wait": wait, "ask": ask}[way]
            await step.options(**options)(function, place, context().key + " hotel")
        await step.options(undo=True)(record, "unbooked")

    @workflow
    async def notify_after_step(self, place):
        await step(note, "charged")
        self.notify(place)
        await context().receive("next")

    def forward(self, place):
        context().actors[context().key].notify.send(place)

    @workflow
    async def notify_twice(self, place):
        outcomes = []
        for _ in range(2):
            try:
                self.notify(place)
                outcomes.append("sent")
            except paxos_ray.InvalidArgument:
                outcomes.append(await step(str, "rejected"))
            await context().receive("next")
        return outcomes


def check_undo(desks, place, key, way, interrupt=lambda: None, **options):
    run = desks[key].trip.start(place, way, **options)
    until(lambda: run.status().has_ended or "only waits" in str(run.status().waits_for))
    interrupt()
    until(lambda: run.status().has_ended or "only waits" in str(run.status().waits_for))
    assert desks[f"{key} log"].read() == []
    (child,) = run.children()
    child.signal("approval")
    run.result(SOON_S)
    assert desks[f"{key} log"].read() == ["unbooked"]


def check_send(desks, place, key):
    desks[key].notify(place)
    until(lambda: desks[key].read() == ["sent"])


def check_cycle(desks, place):
    with pytest.raises(CircularCall):
        desks["east"].visit(place, "west", "east", timeout_s=SOON_S)
