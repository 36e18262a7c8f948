"""The notes of one test must not reach the next."""

import threading

import pytest

from paxos_ray import step, testing, workflow
from paxos_ray.machines.user_code.digests.structural_digest import examine_class
from tests.durable import outside
from tests.support.soon import until


def note_late():
    from tests.durable import outside

    has_noted = threading.Event()
    outside.lives.append(has_noted)
    outside.hold("step")
    outside.notes.append("late")
    has_noted.set()


class Job:
    @workflow
    async def run(self, is_detached):
        await step.options(detached=is_detached)(note_late)


@pytest.mark.parametrize("is_detached", [False, True])
def test_a_step_that_outlasts_its_test_leaves_no_note(is_detached):
    with testing.island() as island:
        island.actors("jobs", Job, hosts=1)["a"].run.start(is_detached)
        outside.wait("step")
    (has_noted,) = [each for each in outside.lives if isinstance(each, threading.Event)]
    outside.end_test()
    until(has_noted.is_set)
    assert outside.notes == []


def test_a_host_does_not_read_the_islands_of_earlier_tests():
    class Marker:
        pass

    ended = threading.Event()
    thread = threading.Thread(target=lambda _: ended.wait(), args=(Marker,), name="paxos_ray turn")
    thread.start()
    try:
        outside.end_test()
        assert Marker not in examine_class(outside.hold)[1]
    finally:
        ended.set()
