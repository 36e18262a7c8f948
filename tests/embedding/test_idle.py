"""An idle embedded island does no work for each group, and misses nothing because of that."""

import asyncio
from collections import Counter
from unittest.mock import Mock

import pytest

import paxos_ray
from paxos_ray.client import client
from paxos_ray.client.leader_calls import LeaderCalls
from paxos_ray.client.response import Response
from paxos_ray.client.streams import event_reader
from paxos_ray.core.position import Position
from paxos_ray.durable.host import host
from paxos_ray.durable.runtime.service import HostService
from paxos_ray.embedding import maintenance, reports
from paxos_ray.embedding.hosts import EmbeddedHosts
from paxos_ray.embedding.running import live_islands
from paxos_ray.machines.actors.turns.hosts import ActorHosts
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from tests.support.soon import SOON_S, attempts, until

ROUNDS = 20


class Job:
    @paxos_ray.workflow
    async def wait(self):
        await paxos_ray.context().receive("go")
        await asyncio.sleep(0.3)
        return "done"


@pytest.fixture
def await_rest(monkeypatch):
    """Speeds up all polling. The result waits until the supervisor has completed `ROUNDS` rounds
    in which nothing else woke up."""
    calls = Counter()

    def count(owner, name):
        method = getattr(owner, name)

        def counted(*args):
            calls[f"{owner.__name__}.{name}"] += 1
            return method(*args)

        monkeypatch.setattr(owner, name, counted)

    count(EmbeddedHosts, "_read_groups")
    count(host.Host, "tick")
    count(client.Client, "_on_timer")
    count(event_reader.EventReader, "_dispatch")
    count(ActorHosts, "summary")
    monkeypatch.setattr(EmbeddedHosts, "poll_interval_s", 0.01)
    monkeypatch.setattr(host, "VIEW_INTERVAL_S", 0.01)
    monkeypatch.setattr(client, "IDLE_CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(event_reader, "_CHECK_INTERVAL_S", 0.01)

    def await_rest():
        for _ in attempts(lambda: calls):
            calls.clear()
            until(lambda: calls["EmbeddedHosts._read_groups"] >= ROUNDS)
            if len(calls) == 1:
                return

    return await_rest


def services() -> list[HostService]:
    return list(live_islands[-1].hosts._services.values())


def test_idle_groups_never_wake_up_but_still_handle_signals_and_timers(await_rest, embed):
    island = embed()
    runs = [island.actors(name, Job)[0].wait.start() for name in "abc"]
    await_rest()
    runs[1].signal("go")
    assert runs[1].result(SOON_S) == "done"


def test_an_idle_host_recovers_from_lost_events(await_rest, embed, monkeypatch):
    run = embed().actors("jobs", Job)[0].wait.start()
    await_rest()
    monkeypatch.setattr(host.Host, "on_event", lambda *_: None)
    run.signal("go")  # the timer that follows changes the state without any call
    assert run.result(SOON_S) == "done"


def test_an_idle_host_learns_that_the_island_is_full_and_has_space_again(await_rest, embed):
    island = embed(quota_bytes=1 << 20)
    island.actors("jobs", Job, hosts=1)
    (service,) = services()
    await_rest()
    island.map("files").put("large", bytes(1 << 19))
    island.map("files").put("larger", bytes(1 << 19))
    until(lambda: OVER_QUOTA in service.full())
    await_rest()
    island.map("files").delete("larger")
    until(lambda: not service.full())


def test_an_idle_host_follows_a_stop_that_is_called_off(await_rest, embed):
    embed().actors("jobs", Job, hosts=1)
    (service,) = services()
    steps = service.host.turns.runs.steps
    stop = live_islands[-1].shutdown.state
    await_rest()
    stop.holds_failures = True
    until(lambda: steps.defers_timeouts)
    stop.holds_failures = False
    until(lambda: not steps.defers_timeouts)
    await_rest()


def test_keepalives_of_different_clients_fall_due_together():
    def first_keepalive_after(written_at):
        calls = LeaderCalls(lambda *_: None)
        calls.aligns_keepalives = True
        calls.waiting.append((("visits", "increment", ()), Response()))
        calls.opened(calls.next(written_at), Position(1, 1), 60_000)
        calls.next(written_at)
        return calls._keepalive_at

    assert [first_keepalive_after(time) for time in (1, 4, 7, 15)] == [15, 15, 15, 30]


def test_many_groups_are_surveyed_less_often_only_while_idle(await_rest, embed, monkeypatch):
    monkeypatch.setattr(reports, "TICK_S", 3_600)
    monkeypatch.setattr(maintenance, "SAMPLES_PER_SURVEY", 1)
    island = embed()
    for name in "abc":
        island.actors(name, Job, hosts=1)
    reporter = live_islands[-1].server.reporter
    reporter.survey = Mock(wraps=reporter.survey)

    def count_surveys(before_tick):
        reporter.survey.reset_mock()
        for _ in range(6):
            before_tick()
            reporter._tick()
        return reporter.survey.call_count

    await_rest()
    until(lambda: count_surveys(lambda: None) == 2)
    assert count_surveys(island.counter("visits").increment) == 6
