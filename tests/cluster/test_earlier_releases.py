"""A deputy works with a coordinator of the previous release.

The cluster has Ray's default health checks, so a coordinator that is cut off briefly survives.
"""

import sys
from contextlib import suppress

import pytest
import ray
from ray.exceptions import ActorDiedError, ActorUnavailableError

import paxos_ray
from paxos_ray.transport.ray_calls import actors_of, named
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, DEPUTY
from tests.cluster import commands, traffic, work
from tests.released.installed import SERVED, Packages
from tests.support.soon import until

pytestmark = pytest.mark.slow

DEFAULT_CHECK_NODES = 5  # see the fixture `lasting`


LAUNCH = """
import sys, ray, paxos_ray
ray.init(runtime_env={"env_vars": {"PYTHONPATH": sys.argv[2]}})
paxos_ray.launch(sys.argv[1], progress=False)
"""


def kill(name, actors, for_good=True):
    for actor in actors:
        ray.kill(named(actor, name), no_restart=for_good)


def citizens(name):
    return [CITIZEN + id for id in actors_of(name, CITIZEN)]


def release_of(name, relay):
    """Return the release that a relay runs, or None while it restarts or moves."""
    with suppress(ActorUnavailableError, ActorDiedError, ValueError):
        call = named(relay, name).__ray_call__
        return ray.get(call.remote(lambda _: sys.modules["paxos_ray"].__version__))
    return None


def test_an_old_coordinator_returns_to_an_island_that_a_deputy_has_repaired(
    nodes, user, name, tmp_path
):
    """The package was installed, and every process but the coordinator has been replaced since."""
    packages = Packages(tmp_path, SERVED)
    commands.python(nodes, "-c", LAUNCH, name, str(packages.site), package=packages.site)
    packages.upgrade()
    user.call(kill, name, [DEPUTY], False)
    for citizen in user.call(citizens, name):
        user.call(kill, name, [citizen])
        user.call(work.await_status, name, work.without, citizen.removeprefix(CITIZEN))
    until(lambda: user.call(release_of, name, DEPUTY) == paxos_ray.__version__)
    user.call(work.await_deputy, name)
    user.call(work.await_status, name, work.is_settled, 3)
    user.call(traffic.begin, name, False)

    lost = user.call(traffic.machine_of_actor, name, COORDINATOR)
    nodes.network.cut(lost)

    def machines():
        return user.call(work.voter_machines, user.call(work.status, name))

    until(lambda: len(found := machines()) == 3 and lost not in found, machines)
    nodes.network.heal()
    assert user.call(release_of, name, COORDINATOR) == SERVED
    user.call(work.await_status, name)
    until(lambda: len(user.call(citizens, name)) == 3, lambda: user.call(citizens, name))
    user.call(traffic.end, name)
    assert len(user.call(work.digests, name)) == 1
