"""An island keeps serving during the minute that Ray needs to notice a lost node.

The cluster has three worker nodes and Ray's default health checks. No test measures time. Each one
checks that Ray still lists the node after the work has resumed.
"""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial

import pytest
import ray

import paxos_ray
from paxos_ray import Position
from paxos_ray.island.viewer import recent_samples
from paxos_ray.transport.ray_calls import names
from paxos_ray.wire import calls
from paxos_ray.wire.requests import ReportDeputy
from paxos_ray.wire.settings import COORDINATOR, DEPUTY, HOST, STARTER, Limits
from tests.cluster import traffic, work
from tests.cluster.network import address
from tests.cluster.nodes import DISK, HEAD, living_addresses
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

WORKERS = [1, 2, 3]
DEFAULT_CHECK_NODES = len(WORKERS)  # see the fixture `lasting`

STEADY_S = 15.0
"""How long nothing may change. A supervisor gives up on a silent host within a third of this."""


@pytest.fixture
def cut(nodes, name):
    """Cuts off a machine. It reboots after the test, or Ray might give up on it during the next."""
    machines = set()

    def cut_off(machine):
        machines.add(machine)
        nodes.network.cut(machine)

    yield cut_off
    for machine in machines:
        nodes.kill(machine)


@contextmanager
def under_load(user, name, hosts=2, **options) -> Iterator[None]:
    """Launch an island and keep it under load. At the end, check that all citizens agree."""
    user.call(partial(work.launch, **options), name, 3)
    user.call(traffic.deploy, name, hosts)
    user.call(traffic.begin, name)
    yield
    user.call(traffic.pauses_s, name, time.monotonic())
    user.call(traffic.end, name)
    assert len(user.call(work.digests, name)) == 1


def deploy(name, hosts, options):
    traffic.deploy(name, hosts, **options)


def assert_ray_lists(user, machine):
    assert address(machine) in user.call(living_addresses), "the work waited for Ray"


def lose(cut, user, name, machine):
    """Cut off a machine, and check that the load resumes while Ray still lists its node."""
    cut(machine)
    user.call(traffic.pauses_s, name, time.monotonic())
    assert_ray_lists(user, machine)


def coordinator_of(user, name):
    return user.call(traffic.machine_of_actor, name, COORDINATOR)


def on_machine(user, machine):
    """Return the options for hosts that can run only on this machine."""
    node = user.call(traffic.node_ids)[machine]
    return {"ray_options": {"label_selector": {"ray.io/node-id": node}}}


def test_each_worker_node_is_lost_in_turn(nodes, cut, user, name):
    with under_load(user, name):
        for machine in WORKERS:
            user.call(work.await_status, name, work.is_settled, 3)
            user.call(work.await_deputy, name)
            lose(cut, user, name, machine)
            until(lambda lost=machine: lost not in user.call(traffic.hosts, name).values())
            assert_ray_lists(user, machine)
            nodes.kill(machine)  # the machine reboots
            nodes.restore()


@pytest.mark.parametrize("relay", [COORDINATOR, DEPUTY])
def test_actors_resume_without_a_node_and_stay_when_it_returns(nodes, cut, user, name, relay):
    """The lost node is the only one without a host, so it looks best for the replacement."""
    with under_load(user, name, hosts=3):
        machine = user.call(traffic.machine_of_actor, name, relay)
        before = user.call(traffic.hosts, name)
        assert machine in before.values()
        lose(cut, user, name, machine)
        during = user.call(traffic.hosts, name)
        assert {id for id in before if before[id] != machine} < during.keys()
        assert_ray_lists(user, machine)
        time.sleep(5)  # a cut-off coordinator has now found all other hosts silent
        nodes.network.heal()
        user.call(work.await_status, name)
        time.sleep(STEADY_S)
        assert user.call(traffic.hosts, name) == during, user.call(work.events, name, "host_died")


def test_hosts_stay_when_one_link_to_the_coordinator_returns_late(nodes, cut, user, name):
    with under_load(user, name, hosts=3):
        machine = coordinator_of(user, name)
        lose(cut, user, name, machine)
        during = user.call(traffic.hosts, name)
        (late,) = set(WORKERS) - {machine, user.call(traffic.machine_of_leader, name)}
        nodes.network.heal_except(machine, late)
        nodes.network.reset(machine, late)  # so that both probes fail immediately
        until(lambda: any("cut off" in e.text for e in user.call(work.events, name, "degraded")))
        time.sleep(2)
        nodes.network.heal()
        user.call(work.await_status, name)
        assert user.call(traffic.hosts, name) == during, user.call(work.events, name, "host_died")


def test_an_isolated_coordinator_leaves_no_outage_on_record(nodes, cut, user, name):
    user.call(work.launch, name, 3)
    user.call(work.await_status, name, work.is_settled, 3)
    user.call(work.await_deputy, name)
    machine = coordinator_of(user, name)
    near = nodes.client(machine)
    assert not near.call(work.events, name, "down")
    user.call(work.begin_load, name)
    cut(machine)
    until(lambda: near.call(work.events, name, "down"))
    user.call(work.progress, name)
    nodes.network.heal()
    user.call(work.end_load, name)
    until(lambda: any("cut off" in each.text for each in user.call(work.events, name, "degraded")))
    assert not user.call(work.events, name, "down"), user.call(work.events, name, "quorum_lost")


def test_the_only_host_is_replaced_through_its_starter(nodes, cut, user, name):
    user.call(work.launch, name, 3)
    machine = coordinator_of(user, name)
    nodes.client(machine).call(traffic.deploy, name, 1)  # another job leaves a starter
    assert [*user.call(traffic.hosts, name).values()] == [machine]
    assert user.call(traffic.machine_of_actor, name, STARTER) == HEAD
    user.call(traffic.begin, name)
    lose(cut, user, name, machine)
    user.call(traffic.end, name)


def test_a_starter_returns_to_a_restarted_head(nodes, name):
    """On a worker node, it could be lost together with the hosts that it must replace."""
    launcher, deployer = nodes.client(1), nodes.client(2)
    launcher.call(work.launch, name, 3)
    for number in range(3):  # Ray would choose their nodes at random
        deployer.call(deploy_tickers, name, f"group {number}")
    nodes.kill(HEAD)
    nodes.restore()
    user, head = nodes.client(HEAD), nodes.client(HEAD).call(traffic.node_ids)[HEAD]

    def starters():
        return [node for key, node in user.call(work.homes, name).items() if STARTER in key]

    until(lambda: starters() == [head] * 3, starters)


def deploy_tickers(name, group):
    paxos_ray.attach(name).actors(group, work.Ticker, hosts=1, progress=False)


def test_timers_resume_although_no_client_calls(cut, user, name):
    user.call(work.launch, name, 3)
    user.call(work.start_tickers, name, 1)
    machine, homes = coordinator_of(user, name), user.call(work.await_hosts, name)
    assert machine in homes.values()
    cut(machine)
    until(lambda: user.call(host_machines, name) - {machine})  # this asks only Ray
    assert user.call(work.await_ticks, name).isdisjoint(homes)
    assert_ray_lists(user, machine)


def host_machines(name):
    return {traffic.machine_of_node(node) for key, node in work.homes(name).items() if HOST in key}


@pytest.mark.parametrize("is_pinned", [False, True])
def test_hosts_do_not_flap_if_only_the_link_between_the_relays_fails(nodes, user, name, is_pinned):
    """A pinned host fits only the deputy's node, so replacing it would not help."""
    user.call(work.launch, name, 3)
    ends = [user.call(traffic.machine_of_actor, name, relay) for relay in (COORDINATOR, DEPUTY)]
    options = on_machine(user, ends[1]) if is_pinned else {}
    user.call(deploy, name, 1 if is_pinned else 3, options)
    before = user.call(traffic.hosts, name)
    user.call(traffic.begin, name)
    nodes.network.split(ends[:1], ends[1:])
    time.sleep(STEADY_S)
    during = user.call(traffic.hosts, name)
    assert {id for id in before if is_pinned or before[id] != ends[1]} <= during.keys()
    time.sleep(STEADY_S)
    assert user.call(traffic.hosts, name) == during
    user.call(traffic.pauses_s, name, time.monotonic())
    user.call(traffic.end, name)


def test_a_new_program_works_without_the_coordinator(nodes, cut, user, name):
    user.call(launch_with_limits, name)
    user.call(traffic.deploy, name, 2)
    machine = coordinator_of(user, name)
    cut(machine)
    other = next(each for each in WORKERS if each != machine)
    nodes.client(other).close()
    status = nodes.client(other).call(use_everything, name)
    assert_ray_lists(user, machine)
    assert status.health == "degraded" and not status.shaped
    assert any("its deputy" in alarm for alarm in status.alarms)
    assert work.coordinator_machine(status) != machine
    user.call(work.shutdown, name)
    assert_ray_lists(user, machine)


def launch_with_limits(name):
    work.launch(name, 3, limits=Limits(transaction_calls=7))


def use_everything(name):
    island = paxos_ray.launch(name, get_if_exists=True, progress=False)
    assert island.counter("visits").increment(1) == 1
    accounts = island.actors(traffic.GROUP, traffic.Account, hosts=2, progress=False)
    assert [accounts[key].add() for key in range(8)] == [1] * 8
    assert island.actors("new", traffic.Account, progress=False)[0].deposit.start().result() == 1
    island.large_map("files").put("one", bytes(2 << 20))
    assert len(island.large_map("files").get("one")) == 2 << 20
    with island.log() as entries:
        island.counter("visits").increment(1)
        assert next(entries)
    holders = island._client.link.query(calls.holders(Position(0, 0), None, 0.0)).wait(SOON_S)
    assert island.government().leader == holders[-1]
    assert len(island.government().parliament) == 3
    assert {"launched", "deputy"} <= {event.kind for event in island.events()}
    assert recent_samples(island) == ()
    until(lambda: island._client.limits.transaction_calls == 7)
    return island.status()


def test_the_deputy_is_ready_when_launch_returns(cut, user, name):
    status, known = user.call(launch_and_ask_deputy, name)
    assert known == {citizen.id for citizen in status.citizens}
    machine = work.coordinator_machine(status)
    cut(machine)
    assert user.call(work.increment, name, "first") == 1
    assert_ray_lists(user, machine)


def launch_and_ask_deputy(name):
    """Return the status, and the citizens that the deputy knew when `launch` returned."""
    island = paxos_ray.launch(name, 3, progress=False)
    deputy = island._client.link.failover.deputy
    assert deputy is not None
    known = set(deputy.request(ReportDeputy()).get(SOON_S).citizens)
    return island.status(), known


def test_new_detached_steps_do_not_wait_for_a_lost_node(cut, user, name):
    user.call(work.launch, name, 3)
    user.call(deploy_spread_steps, name)
    machine = user.call(traffic.machine_of_actor, name, DEPUTY)
    cut(machine)
    machines, errors = user.call(run_spread_steps, name)
    assert_ray_lists(user, machine)
    assert machine not in machines
    assert errors == {None, "Ray tried to start it on a node that does not respond"}


def own_machine():
    return traffic.machine_of_node(ray.get_runtime_context().get_node_id())


class SpreadSteps:
    @paxos_ray.workflow
    async def run(self):
        options = {"scheduling_strategy": "SPREAD", "num_cpus": 0.1}
        step = paxos_ray.step.options(detached=True, ray_options=options)
        return await asyncio.gather(*(step(own_machine) for _ in range(4)))


def deploy_spread_steps(name):
    paxos_ray.attach(name).actors("steps", SpreadSteps, hosts=1, progress=False)


def run_spread_steps(name):
    run = paxos_ray.attach(name).actors("steps")[0].run.start()
    machines = run.result(SOON_S)
    return machines, {attempt.error for step in run.steps() for attempt in step.attempts}


def test_the_load_continues_when_ray_gives_up_and_restarts_the_coordinator(cut, user, name):
    """The new coordinator may start on the deputy's node, and then replaces the deputy."""
    with under_load(user, name, storage=DISK):
        machine = coordinator_of(user, name)
        lose(cut, user, name, machine)
        hosts = user.call(traffic.hosts, name)
        for _ in range(2):  # Ray needs more than half of the usual timeout
            with suppress(AssertionError):
                until(lambda: address(machine) not in user.call(living_addresses))
        user.call(work.await_status, name, work.avoids, machine)
        until(
            lambda: coordinator_of(user, name) != user.call(traffic.machine_of_actor, name, DEPUTY)
        )
        user.call(traffic.pauses_s, name, time.monotonic())
        assert user.call(traffic.hosts, name) == hosts
        takeovers = [
            each for each in user.call(work.events, name, "deputy") if "hosts" in each.text
        ]
        assert len(takeovers) == 1


def test_a_coordinator_that_missed_the_shutdown_starts_nothing_when_it_returns(
    nodes, cut, user, name
):
    user.call(work.launch_stored, name, 3, DISK)
    assert user.call(work.increment, name, "kept") == 1
    cut(coordinator_of(user, name))
    user.call(work.shutdown, name)
    nodes.network.heal()
    time.sleep(2 * STEADY_S)
    assert user.call(names, name) == []
    user.call(work.launch_stored, name, 3, DISK)
    assert user.call(work.value, name, "kept") == 1
