"""Ray gives up on the coordinator's node although it keeps running, and starts another."""

import pytest

from tests.cluster import work
from tests.cluster.nodes import HEAD
from tests.support.soon import until

pytestmark = pytest.mark.slow


def test_two_concurrent_coordinators_do_no_harm(nodes, user, name):
    """The new coordinator launches a citizen, and the old one is not told."""
    user.call(work.launch, name, 3)
    before = user.call(work.await_status, name, work.is_settled, 3)
    machine = work.coordinator_machine(before)
    near = nodes.client(machine)
    known = {citizen.id for citizen in before.citizens}

    def call_near(function):
        """The old coordinator cannot find a new citizen. So its client waits once that leads."""
        call = near.start(function, name)
        until(lambda: call.done() or user.call(work.await_status, name).citizens[0].id not in known)
        if call.done():
            call.result()

    user.call(work.begin_load, name)
    near.call(work.begin_load, name)
    nodes.network.block(HEAD, machine)
    nodes.network.block(machine, HEAD)
    user.call(work.await_status, name, work.is_coordinated_by_another, before.coordinator.pid)
    call_near(work.progress)
    user.call(work.progress, name)
    user.call(work.scale, name, 4)
    call_near(work.progress)
    user.call(work.progress, name)
    call_near(work.end_load)
    near.close()  # otherwise the states might not settle
    user.call(work.progress, name)
    assert user.call(work.end_load, name) > 0
    assert len(user.call(work.digests, name)) == 1
