"""The deputies work with the commands and coordinators of releases that know less about them.

The cluster has Ray's default health checks, so a coordinator that is cut off briefly survives.
"""

import sys
from contextlib import suppress
from functools import partial

import pytest
import ray
from ray.exceptions import ActorDiedError, ActorUnavailableError

import paxos_ray
from paxos_ray.transport.ray_calls import actors_of, named, names
from paxos_ray.transport.ray_internals import actor_id
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, DEPUTY, RELAYS, SECOND_DEPUTY
from tests.cluster import commands, traffic, work
from tests.released.installed import SERVED, Packages, unpacked
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

DEFAULT_CHECK_NODES = 5  # see the fixture `lasting`

BEFORE_SECOND_DEPUTY = "0.17.0"

LAUNCH = """
import sys, ray, paxos_ray
ray.init(runtime_env={"env_vars": {"PYTHONPATH": sys.argv[2]}})
paxos_ray.launch(sys.argv[1], progress=False)
"""


@pytest.fixture
def old_command(nodes):
    command = partial(commands.paxos_ray, nodes, package=unpacked(BEFORE_SECOND_DEPUTY))
    assert BEFORE_SECOND_DEPUTY in command("--version")
    return command


def count_until_gone(name):
    """Write until the island is gone, and return the last acknowledged count."""
    orders, acknowledged = paxos_ray.attach(name).counter("orders"), 0
    try:
        while True:
            acknowledged = orders.increment(1, timeout_s=10.0)
    except paxos_ray.PaxosError:
        return acknowledged


def restore(name, archive):
    paxos_ray.restore(name, archive, citizens=5, progress=False)


def kill(name, actors, for_good=True):
    for actor in actors:
        ray.kill(named(actor, name), no_restart=for_good)


def citizens(name):
    return [CITIZEN + id for id in actors_of(name, CITIZEN)]


def relay_ids(name):
    """Wait until all relays exist. A deputy is briefly missing while it moves to a better node."""

    def ids():
        actors = actors_of(name)
        return {*RELAYS} <= {*actors} and {actor_id(actors[relay]) for relay in RELAYS}

    return until(ids, lambda: names(name))


def release_of(name, relay):
    """Return the release that a relay runs, or None while it restarts or moves."""
    with suppress(ActorUnavailableError, ActorDiedError, ValueError):
        call = named(relay, name).__ray_call__
        return ray.get(call.remote(lambda _: sys.modules["paxos_ray"].__version__))
    return None


def launch_five(user, name, **options):
    user.call(partial(work.launch, **options), name, 5)
    user.call(work.await_deputy, name, SECOND_DEPUTY)


def test_an_old_shutdown_archives_every_write_and_leaves_no_deputy(
    nodes, user, name, old_command, tmp_path
):
    launch_five(user, name, archive=str(tmp_path))
    writer = nodes.client(1)
    writer.call(work.await_deputy, name, SECOND_DEPUTY)
    counting = writer.start(count_until_gone, name)
    until(lambda: user.call(work.value, name, "orders") > 100)
    old_command("shutdown", name, "--yes")
    acknowledged = counting.result(SOON_S)
    until(lambda: not user.call(names, name))
    user.call(restore, name, str(tmp_path))
    assert acknowledged <= user.call(work.value, name, "orders") <= acknowledged + 1


def test_an_old_recovery_ends_up_with_a_new_second_deputy(user, name, old_command):
    launch_five(user, name)
    user.call(work.increment, name, "orders")
    user.call(work.digests, name)
    before = user.call(relay_ids, name)
    user.call(kill, name, user.call(citizens, name)[:3])
    old_command("recover", name, "--yes", "--abandon-silent")
    assert user.call(work.increment, name, "orders") == 2
    user.call(work.await_deputy, name, SECOND_DEPUTY)
    assert not before & user.call(relay_ids, name)


def test_an_old_renewal_keeps_a_working_second_deputy(user, name, old_command):
    launch_five(user, name)
    before = user.call(citizens, name)
    user.call(traffic.begin, name, False)
    old_command("renew", name)
    user.call(traffic.end, name)
    assert not {*before} & {*user.call(citizens, name)}
    user.call(work.await_status, name)
    user.call(work.await_deputy, name, SECOND_DEPUTY)


@pytest.mark.parametrize("release", SERVED)
def test_an_old_coordinator_returns_to_an_island_that_a_deputy_has_repaired(
    nodes, user, name, tmp_path, release
):
    """The package was installed, and every process but the coordinator has been replaced since."""
    packages = Packages(tmp_path, release)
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
    assert user.call(release_of, name, COORDINATOR) == release
    user.call(work.await_status, name)
    until(lambda: len(user.call(citizens, name)) == 3, lambda: user.call(citizens, name))
    user.call(traffic.end, name)
    assert len(user.call(work.digests, name)) == 1
