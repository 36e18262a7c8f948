"""A reply and its large values last as long as a caller needs them, and no longer."""

from contextlib import suppress
from datetime import timedelta

import pytest

import paxos_ray
from paxos_ray import TimedOut, context, step
from tests.durable.runs import reaches
from tests.durable.snapshots import restore
from tests.released.groups import save
from tests.support.soon import SOON_S, until

HOUR = timedelta(hours=1)


def ask_without_waiting(run):
    with suppress(TimedOut):
        run.ask("render", 5_000, timeout_s=0)


class Printer:
    @paxos_ray.workflow
    async def serve_stored(self):
        request = await context().request("render")
        request.reply(await step.options(by_reference=True)(bytes, request.value))
        context().continue_as_new()

    @paxos_ray.workflow
    async def serve(self):
        await context().receive("open")
        while True:
            request = await context().request("render")
            request.reply(bytes(request.value))

    @paxos_ray.workflow
    async def measure(self, run):
        return await step(len, await step(run.ask, "render", 7))

    @paxos_ray.workflow
    async def abandon(self, run):
        await step(ask_without_waiting, run)
        await context().receive("never")


@pytest.fixture
def printers(island):
    return island.actors("printers", Printer)


def key_bytes(island):
    with island._server._lock:
        return island._server._replica._objects.keys.size_bytes


def test_a_step_can_use_a_stored_reply_after_continue_as_new(printers):
    run = printers["a"].serve_stored.start()
    assert printers["b"].measure.start(run).result(SOON_S) == 7


@pytest.mark.parametrize(("size", "timeout_s"), [(1, None), (1, 600), (5_000, 60)])
def test_replies_without_a_key_do_not_accumulate(island, printers, size, timeout_s):
    run = printers["a"].serve.start()
    run.signal("open")
    run.ask("render", size, timeout_s=timeout_s)
    until(lambda: not key_bytes(island))


def test_a_reply_to_a_finished_step_expires(island, printers):
    run = printers["a"].serve.start()
    reaches(printers["b"].abandon.start(run), "waiting")
    run.signal("open")
    island.advance(48 * HOUR)
    assert key_bytes(island) == 0


def test_a_small_reply_without_a_key_expires_after_a_minute(island, printers):
    run = printers["a"].serve.start()
    run.signal("open")
    run.ask("render", 1)
    assert key_bytes(island)
    island.advance(61_000)
    assert not key_bytes(island)


def test_continue_as_new_keeps_a_stored_value_until_its_reply_expires(island, printers):
    run = printers["a"].serve_stored.start()
    first = run.ask("render", 1, idempotency_key="first")
    island.advance(HOUR / 2)
    restore(island)
    run.ask("render", 2)
    assert first.get() == bytes(1)
    island.advance(HOUR)
    run.ask("render", 3)
    with pytest.raises(paxos_ray.ValueLost):
        first.get()
    assert b"reply values" in save(island, "printers")
    run.cancel()
    reaches(run, "cancelled")
    assert b"reply values" not in save(island, "printers")
