"""Durable actors on Ray: their hosts die, freeze, scale and get new code while they are called."""

import os
import signal
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest
import ray

import paxos_ray
from paxos_ray import HostCrashed, InvalidArgument, InvalidClass, Island, UnknownObject
from paxos_ray.system.resources import resident_bytes
from paxos_ray.transport.ray_calls import named, names
from paxos_ray.wire.settings import HOST
from tests.support.soon import PAUSE_S, SOON_S, await_status, is_whole, until
from tests.support.suspend import suspend

KEYS = range(40)


def tally_class(version: int = 0) -> type:
    @ray.remote(num_cpus=0)
    def double(number: int) -> int:
        return 2 * number

    class Tally:
        def __init__(self):
            self.total, self.id = 0, uuid.uuid4()

        def add(self, number=1):
            self.total += number
            return self.total

        async def add_doubled(self, number):
            return self.add(await double.remote(number))

        def ask(self, key):
            return paxos_ray.context().actors[key].add()

        def ask_back(self, key):
            return paxos_ray.context().actors[key].ask(paxos_ray.context().key)

        def leave(self):
            ray.actor.exit_actor()

        async def leave_async(self):
            ray.actor.exit_actor()

        def send_from_thread(self):
            def send():
                paxos_ray.attach(name, secret="sixteen bytes or more").counter("c").increment.send()

            name = paxos_ray.context().island.name
            with ThreadPoolExecutor() as pool:
                pool.submit(send).result()

        def clock(self):
            return paxos_ray.context().now.timestamp()

        def crash(self):
            os._exit(1)

        @paxos_ray.query
        def describe(self):
            return self.total, self.id, version, os.environ.get("FLAVOUR")

    return Tally


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    launched = paxos_ray.launch(f"hosts-{uuid.uuid4().hex[:8]}", secret="sixteen bytes or more")
    yield launched
    launched.shutdown()
    assert names(launched.name) == [], "its hosts have ended, too"


@pytest.fixture(scope="module")
def tallies(island: Island) -> paxos_ray.Actors:
    return island.actors("tallies", tally_class())


@contextmanager
def under_load(tallies: paxos_ray.Actors) -> Iterator[None]:
    """Call new actors in a pipeline meanwhile, and check that each call counted once, in order."""
    actors = [tallies[f"{uuid.uuid4()} {key}"] for key in KEYS]
    done, rounds = threading.Event(), []

    def call() -> None:
        while not done.is_set() or len(rounds) < 3:
            rounds.append([actor.add.remote() for actor in actors])
            if len(rounds) > 2:
                rounds[-3][0].result(SOON_S)
            time.sleep(10 * PAUSE_S)

    thread = threading.Thread(target=call)
    thread.start()
    try:
        until(lambda: rounds)
        yield
    finally:
        done.set()
        thread.join()
    for number, responses in enumerate(rounds, 1):
        assert {response.result(SOON_S) for response in responses} == {number}


def test_a_method_awaits_a_task_and_a_task_calls_an_actor(tallies: paxos_ray.Actors) -> None:
    assert tallies["ann"].add_doubled(ray.put(4)) == 8

    @ray.remote(num_cpus=0)
    def add(actor):
        return actor.add()

    # The same worker runs them, with a new session each time.
    assert [ray.get(add.remote(tallies["ann"])) for _ in range(3)] == [9, 10, 11]


def test_no_call_is_lost_or_repeated_when_a_host_is_killed(tallies: paxos_ray.Actors) -> None:
    before = [tallies[key].describe() for key in KEYS]
    victim = tallies.status().hosts[0]
    with under_load(tallies):
        os.kill(victim.pid, signal.SIGKILL)
        until(lambda: victim.id not in [host.id for host in tallies.status().hosts])
        until(lambda: tallies.status().settled)
    assert [tallies[key].describe() for key in KEYS] == before
    assert [host.slots for host in tallies.status().hosts] == [64, 64]


def test_a_circle_of_calls_between_hosts_raises(tallies: paxos_ray.Actors) -> None:
    with pytest.raises(
        paxos_ray.CircularCall, match=r"tallies\[1\] -> tallies\[2\] -> tallies\[1\]"
    ):
        tallies[1].ask_back(2, timeout_s=SOON_S)


def test_a_method_cannot_stop_its_host(island: Island, tallies: paxos_ray.Actors) -> None:
    until(lambda: tallies.status().settled)
    hosts = tallies.status().hosts
    for method in (tallies["ann"].leave, tallies["ann"].leave_async):
        with pytest.raises(paxos_ray.OperationFailed, match=r"context\(\).delete\(\)"):
            method(timeout_s=SOON_S)
    # Ray would end the process after its next call.
    for host in hosts:
        actor = named(HOST + host.id, island.name)
        for _ in range(3):
            ray.get(actor.__ray_ready__.remote(), timeout=SOON_S)
    assert tallies.status().hosts == hosts


def test_no_client_in_a_host_sends_outside_of_a_turn(tallies: paxos_ray.Actors) -> None:
    with pytest.raises(paxos_ray.NoContext, match="not part of a turn"):
        tallies["ann"].send_from_thread(timeout_s=SOON_S)


def test_a_host_has_the_real_time(tallies: paxos_ray.Actors) -> None:
    assert time.time() - 0.001 <= tallies["ann"].clock() <= time.time()


@pytest.mark.slow
def test_a_host_frees_large_values_in_cycles(island: Island) -> None:
    class Wasteful:
        @paxos_ray.workflow
        async def waste(self):
            cycle = [b"x" * (100 << 20)]
            cycle.append(cycle)

        @paxos_ray.query
        def megabytes(self):
            return resident_bytes() >> 20

    actor = island.actors("wasteful", Wasteful, hosts=1)["a"]
    before = actor.megabytes()
    for _ in range(5):
        actor.waste()
    for _ in range(40):  # few calls, since their objects would start a collection in the end
        if (growth := actor.megabytes() - before) < 250:
            break
        time.sleep(1)
    island.retire("wasteful")  # other tests count the hosts
    assert growth < 250


def test_bad_options_change_nothing(island: Island) -> None:
    with pytest.raises(InvalidArgument, match="num_cpus"):
        island.actors("refused", tally_class(), ray_options={"num_cpus": -1})
    assert "refused" not in island.objects()


@pytest.mark.slow
def test_a_frozen_host_is_replaced_and_harmless_when_it_wakes(tallies: paxos_ray.Actors) -> None:
    tallies.scale(2)
    victim = tallies.status().hosts[0]
    with under_load(tallies):
        suspend(victim.pid)
        try:
            until(lambda: victim.id not in [host.id for host in tallies.status().hosts])
            assert all(tallies[key].add(timeout_s=SOON_S) for key in KEYS)
        finally:
            with suppress(ProcessLookupError):
                os.kill(victim.pid, signal.SIGCONT)
        until(lambda: not os.path.exists(f"/proc/{victim.pid}"))


@pytest.mark.slow
def test_hosts_scale_and_get_new_code_under_load(island: Island, tallies: paxos_ray.Actors) -> None:
    with under_load(tallies):
        tallies.scale(3)
        assert sorted(host.slots for host in tallies.status().hosts) == [42, 43, 43]
        tallies.scale(2)
        island.actors("tallies", tally_class(1))
    assert {tallies[key].describe()[2] for key in KEYS} == {1}
    until(lambda: sum(name.startswith("host/") for name in names(island.name)) == 2)


@pytest.mark.slow
def test_hosts_are_replaced_after_the_coordinator_and_the_leader_were_killed(
    island: Island, tallies: paxos_ray.Actors
) -> None:
    tallies.scale(2)
    status, victim = await_status(island, is_whole), tallies.status().hosts[0]
    with under_load(tallies):
        for pid in (status.coordinator_pid, status.leader_pid, victim.pid):
            os.kill(pid, signal.SIGKILL)
        until(lambda: victim.id not in [host.id for host in tallies.status().hosts])
    await_status(island, is_whole)
    assert len({citizen.digest for citizen in island.settled(SOON_S).citizens}) == 1


@pytest.mark.slow
def test_a_call_that_kills_its_hosts_fails_alone(tallies: paxos_ray.Actors) -> None:
    with under_load(tallies), pytest.raises(HostCrashed, match="crash was given up"):
        tallies["poison"].crash(timeout_s=2 * SOON_S)
    assert tallies["poison"].add() == 1


@pytest.mark.slow
def test_earlier_code_continues_if_new_hosts_cannot_start(island: Island) -> None:
    options = {"runtime_env": {"env_vars": {"FLAVOUR": "salt"}}}
    actors = island.actors("salted", tally_class(), hosts=1, ray_options=options)
    assert actors[0].describe()[3] == "salt"
    options = {"runtime_env": {"working_dir": "file:///nowhere/code.zip"}}
    with pytest.raises(InvalidClass, match=r"cannot start.*previous version keeps running"):
        island.actors("salted", tally_class(), ray_options=options)
    assert actors[0].describe()[3] == "salt"
    (host,) = actors.status().hosts
    island.retire("salted")
    with pytest.raises(UnknownObject):
        until(lambda: not actors[0].add(timeout_s=SOON_S))
    until(lambda: f"host/{host.id}" not in names(island.name))


@pytest.mark.slow
def test_renew_replaces_the_hosts(island: Island, tallies: paxos_ray.Actors) -> None:
    await_status(island, is_whole)
    before = tallies.status()
    with under_load(tallies):
        island.renew()
    after = tallies.status()
    assert after.settled and after.version == before.version
    assert not {host.pid for host in before.hosts} & {host.pid for host in after.hosts}
