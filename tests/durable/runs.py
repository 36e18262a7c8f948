"""Watches runs on a test island, and sends them signals."""

import pytest

from tests.durable import outside
from tests.support.soon import until

ignores_unheard_errors = pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")


def reaches(run, state):
    until(lambda: run.status().state == state)
    return run.status()


def attempts(run):
    return [[(each.state, each.is_late) for each in step.attempts] for step in run.steps()]


def send_during_step(island, run, values, name="item"):
    outside.wait("busy")
    for value in values:
        run.signal(name, value)
    island.advance(0, hanging="hold")
    outside.release("busy")
