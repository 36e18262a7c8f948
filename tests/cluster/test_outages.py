"""The status tells the truth while Ray's head or a majority of the voters is lost.

The cluster has three worker nodes and Ray's default health checks.
"""

import os
import time
from functools import partial

import pytest
import ray

import paxos_ray
from paxos_ray.durable.activity import STALL_S
from paxos_ray.transport import registry
from paxos_ray.transport.ray_calls import actors_of
from paxos_ray.transport.ray_internals import actor_id
from paxos_ray.wire.settings import COORDINATOR, DEPUTY, HOST
from tests.cluster import commands, storage, traffic, work
from tests.cluster.conftest import MUST
from tests.cluster.network import address
from tests.cluster.nodes import DISK, HEAD
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

WORKERS = {1, 2, 3}
DEFAULT_CHECK_NODES = len(WORKERS)  # see the fixture `lasting`

_islands: dict[str, paxos_ray.Island] = {}


def status(name):
    """Return the status. Only the first call attaches, which needs the head."""
    if name not in _islands:
        _islands[name] = paxos_ray.attach(name)
    return _islands[name].status(timeout_s=SOON_S)


def await_status(client, name, condition):
    return until(
        lambda: condition(seen := client.call(status, name)) and seen,
        lambda: client.call(status, name),
    )


def known_deputies(_):
    deputies = (client.link.failover.deputy for client in registry._clients.values())
    return {actor_id(deputy) for deputy in deputies if deputy is not None}


def unprepared(name):
    """Return the processes that would still need the head to find the deputy."""
    deputy = actors_of(name, DEPUTY).get("")
    if deputy is None:  # it is moving to a better node
        return [DEPUTY]
    actors = {**actors_of(name, HOST), DEPUTY: deputy}
    known = {key: ray.get(each.__ray_call__.remote(known_deputies)) for key, each in actors.items()}
    return [key for key in known if known[key] != {actor_id(deputy)}]


@pytest.mark.parametrize("loses_coordinator", [False, True])
def test_the_status_blames_the_head_and_not_the_hosts(nodes, user, name, loses_coordinator):
    if not storage.installed() and not os.environ.get(MUST):
        pytest.skip("redis-server is not installed")
    nodes.client(1).call(work.launch_stored, name, 3, DISK)
    nodes.client(1).call(traffic.deploy, name, 3)
    user.call(work.await_status, name, work.is_settled, 3)
    coordinator, deputy = (
        user.call(traffic.machine_of_actor, name, relay) for relay in (COORDINATOR, DEPUTY)
    )
    client = nodes.client(deputy)
    client.call(work.await_deputy, name)
    client.call(traffic.begin, name)
    until(lambda: not client.call(unprepared, name), lambda: client.call(unprepared, name))
    assert client.call(status, name).health == "healthy"

    nodes.kill(HEAD)
    lost = {coordinator} if loses_coordinator else set()
    for machine in lost:
        nodes.kill(machine)
    await_status(client, name, lambda seen: "head_unreachable" in seen.alarm_kinds)
    client.call(traffic.pauses_s, name, time.monotonic())
    if loses_coordinator:
        time.sleep(STALL_S)  # a host that the deputy had not reached would now count as blocked
    seen = client.call(status, name)
    assert seen.health == "degraded" and "head is down" in seen.health_reason
    assert set(seen.alarm_kinds) <= {"head_unreachable", "coordinator_lost"}
    living = {node.address for node in seen.nodes if node.alive}
    assert living >= set(map(address, WORKERS - lost))
    assert sum(host.activity is not None for host in seen.actors[0].hosts) == len(WORKERS - lost)

    nodes.restore()
    await_status(client, name, lambda seen: seen.health == "healthy")
    client.call(traffic.pauses_s, name, time.monotonic())
    client.call(traffic.end, name)


def no_quorum_error(name):
    with pytest.raises(paxos_ray.NoQuorum) as raised:
        _islands[name].counter("kept").value(timeout_s=SOON_S)
    return str(raised.value)


@pytest.mark.parametrize(
    ("options", "loses_coordinator"),
    [
        ({"storage": DISK}, True),
        # No other node has the CPUs, so Ray keeps these citizens waiting for a restart.
        ({"storage": DISK, "num_cpus": 0.6}, False),
        ({}, True),
    ],
    ids=["stored", "stored without spare CPUs", "in memory"],
)
def test_a_dead_majority_is_not_called_silent(nodes, user, name, options, loses_coordinator):
    user.call(partial(work.launch, **options), name, 3)
    coordinator = work.coordinator_machine(user.call(work.await_status, name, work.is_settled, 3))
    assert user.call(work.increment, name, "kept") == 1
    assert len(user.call(work.digests, name)) == 1  # any survivor has the write
    user.call(status, name)
    survivor = min(WORKERS - {coordinator}) if loses_coordinator else coordinator
    if not loses_coordinator:
        for machine in WORKERS - {survivor}:
            nodes.network.cut(machine)
        seen = await_status(user, name, lambda seen: "no majority" in seen.health_reason)
        assert "recover" not in seen.health_reason and not any(c.dead for c in seen.citizens)
    for machine in WORKERS - {survivor}:
        nodes.kill(machine)
    nodes.network.heal()

    seen = await_status(user, name, lambda seen: sum(each.dead for each in seen.citizens) == 2)
    printed = commands.paxos_ray(nodes, "status", name)
    assert "silent" not in printed
    for text in (seen.health_reason, user.call(no_quorum_error, name), " ".join(printed.split())):
        assert "dead" in text and f"paxos-ray recover {name} --dry-run" in text
        assert ("nothing is lost" in text) == ("storage" in options)
    nodes.restore()
    if "storage" in options:
        await_status(user, name, lambda seen: seen.health == "healthy")
    else:
        user.call(partial(paxos_ray.recover, accept_loss=True, progress=False), name)
    assert user.call(work.value, name, "kept") == 1
