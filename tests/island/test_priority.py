"""The actors of an island do not run at the low priority of Ray's other workers."""

import os

import pytest
import ray

from paxos_ray import launch
from paxos_ray.transport.ray_calls import actors_of
from tests.support.soon import until

pytestmark = pytest.mark.slow


def nicenesses(name):
    """The niceness of three citizens, the coordinator and its deputy, relative to this process."""
    until(lambda: len(actors_of(name)) == 5)
    asked = [each.__ray_call__.remote(lambda _: os.nice(0)) for each in actors_of(name).values()]
    return {each - os.nice(0) for each in ray.get(asked)}


def test_they_have_the_priority_of_other_programs(name, monkeypatch):
    monkeypatch.delenv("RAY_worker_niceness", raising=False)
    launch(name)
    assert nicenesses(name) == {0}


def test_they_have_the_priority_that_the_user_has_chosen(name, monkeypatch):
    monkeypatch.setenv("RAY_worker_niceness", "2")
    launch(name)
    assert nicenesses(name) == {2}
