"""The sole citizen of an embedded island serves most reads without a round."""

from concurrent.futures import Future
from functools import partial
from unittest.mock import Mock

import pytest

import paxos_ray
from paxos_ray.durable.calling import caller, run_waiting
from paxos_ray.embedding.running import live_islands
from paxos_ray.embedding.succession import write
from paxos_ray.local.server import settle
from paxos_ray.machines.operations import encode_open
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.messages import READ
from tests.support.soon import SOON_S, attempts


class Job:
    @paxos_ray.workflow
    async def work(self, number):
        return await paxos_ray.step(abs, number)


@pytest.mark.parametrize("is_started", [False, True])
def test_a_short_run_returns_its_result_without_a_read(embed, monkeypatch, is_started):
    ended_run = Mock(wraps=run_waiting.ended_run)
    monkeypatch.setattr(run_waiting, "NEW_RUN_S", SOON_S)
    monkeypatch.setattr(run_waiting if is_started else caller, "ended_run", ended_run)
    jobs = embed().actors("jobs", Job)
    for number in attempts():  # the first call only starts to listen
        ended_run.reset_mock()
        work = jobs[number].work
        assert (work.start(-number).result() if is_started else work(-number)) == number
        if not ended_run.called:
            break


def test_a_read_sees_the_last_write_without_a_round(embed):
    visits = embed().counter("visits")
    citizen = live_islands[-1].server.citizen
    citizen.take_calls = Mock(wraps=citizen.take_calls)
    for _ in attempts():  # a periodic turn may intervene
        count = visits.increment()
        citizen.take_calls.reset_mock()
        assert visits.value() == count
        if not citizen.take_calls.called:
            break


def test_a_read_does_not_overtake_a_queued_write(embed):
    embed()
    thread = live_islands[-1].thread
    read = Future()

    def submit_both(_):
        written = write(thread, encode_open(60_000))
        thread.submit(READ, seal([]), partial(settle, read))
        return written

    written = thread.inspect(submit_both).result(SOON_S)
    assert unseal(read.result(SOON_S)).position >= unseal(written.result(SOON_S)).position


def test_continuous_reads_do_not_delay_periodic_work(embed):
    visits = embed().counter("visits")
    citizen = live_islands[-1].server.citizen
    citizen.take_calls = Mock(wraps=citizen.take_calls)
    for _ in attempts(pause_s=0):
        visits.value()
        if citizen.take_calls.called:
            break
