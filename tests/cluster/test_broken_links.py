"""Durable actor calls continue while the link between their caller's node and their host's is down.

The cluster has three worker nodes and Ray's default health checks. No test measures time. The link
stays broken until the calls have returned, so they cannot have taken it.
"""

import logging
import os
import subprocess
import sys
import threading
from functools import partial
from typing import NamedTuple

import pytest
import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

import paxos_ray
from paxos_ray.wire.settings import COORDINATOR, DEPUTY
from tests.cluster import traffic, work
from tests.cluster.gateways import ON_NODE
from tests.cluster.network import address
from tests.cluster.nodes import DISK
from tests.support.gateways import SECRET
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

WORKERS = {1, 2, 3}
DEFAULT_CHECK_NODES = len(WORKERS)  # see the fixture `lasting`


class Diary:
    def __init__(self):
        self.entries = []

    def append(self, entry):
        self.entries.append(entry)
        return len(self.entries)

    @paxos_ray.query
    def read(self):
        return self.entries

    @paxos_ray.workflow
    async def echo(self):
        context = paxos_ray.context()
        context.emit("ready")
        context.emit(word := await context.receive("word"))
        return word

    @paxos_ray.workflow
    async def double(self, number):
        return 2 * number


class Writer:
    """Calls a diary from a method, a step and a detached step."""

    def write(self, diary):
        return diary.append("method")

    @paxos_ray.workflow
    async def write_in_steps(self, diary, ray_options):
        await paxos_ray.step(write, diary, "step")
        step = paxos_ray.step.options(detached=True, ray_options=ray_options)
        return await step(write, diary, "detached step")


def write(diary, entry):
    return diary.append(entry)


# -- in clients -----------------------------------------------------------------------------------


class _Warnings(logging.Handler):
    def __init__(self):
        super().__init__(logging.WARNING)
        self.texts = []

    def emit(self, record):
        self.texts.append(record.getMessage())


_warnings = _Warnings()


def collect_warnings():
    _warnings.texts.clear()
    logging.getLogger("paxos_ray").addHandler(_warnings)


def link_warnings():
    return [text for text in _warnings.texts if "cannot reach host" in text]


def on_machine(machine):
    return {"label_selector": {"ray.io/node-id": traffic.node_ids()[machine]}}


def deploy(name, group, cls, machine):
    island = paxos_ray.attach(name)
    island.actors(group, cls, hosts=1, progress=False, ray_options=on_machine(machine))


def diaries(name):
    return paxos_ray.attach(name).actors("diaries")


def append(name, key, entry):
    return diaries(name)[key].append(entry, timeout_s=2 * SOON_S)


def has_line_to_host(name):
    append(name, "line", None)
    (peer,) = paxos_ray.attach(name)._client.link.hosts._peers.values()
    return peer.line is not None


_stops: dict[str, threading.Event] = {}


def write_until_stopped(name):
    """Keep several calls in flight, and check that each runs once and in order."""
    diary, stop, count = diaries(name)["load"], _stops.setdefault(name, threading.Event()), 0
    while not stop.wait(0.05):
        numbers = range(count, count := count + 5)
        responses = [diary.append.remote(number) for number in numbers]
        assert [each.result(SOON_S) - 1 for each in responses] == list(numbers)
    assert diary.read() == list(range(count))


def stop_writing(name):
    _stops.setdefault(name, threading.Event()).set()


def await_writes(name):
    read = partial(diaries(name)["load"].read, timeout_s=SOON_S)
    before = len(read())
    until(lambda: len(read()) > before + 5)


def use_everything(name, key):
    diary = diaries(name)[key]
    assert diary.append(large := os.urandom(200_000), timeout_s=SOON_S) == 1
    assert diary.read(timeout_s=SOON_S) == [large]
    assert diary.double(2, timeout_s=SOON_S) == 4
    run = diary.echo.start()
    output = iter(run.follow())
    assert next(output).value == "ready"
    run.signal("word", "hello")
    assert [item.value for item in output] == ["hello"]
    assert run.result(SOON_S) == "hello"
    assert len(diaries(name).activity(timeout_s=SOON_S)) == 1


def call_from_other_processes(name, machine):
    diary, writer = diaries(name)["others"], paxos_ray.attach(name).actors("writers")[0]
    assert writer.write(diary, timeout_s=SOON_S) == 1
    options = {"num_cpus": 0, **on_machine(machine)}
    assert writer.write_in_steps(diary, options, timeout_s=SOON_S) == 3
    affinity = NodeAffinitySchedulingStrategy(traffic.node_ids()[machine], soft=False)
    task = ray.remote(num_cpus=0, scheduling_strategy=affinity)(write)
    assert ray.get(task.remote(diary, "task"), timeout=SOON_S) == 4


# -- the tests ------------------------------------------------------------------------------------


class Machines(NamedTuple):
    coordinator: int
    deputy: int
    other: int


def launch(user, name, **options) -> Machines:
    user.call(partial(work.launch, storage=DISK, **options), name, 3)
    user.call(work.await_status, name, work.is_settled, 3)
    user.call(work.await_deputy, name)
    relays = [user.call(traffic.machine_of_actor, name, relay) for relay in (COORDINATOR, DEPUTY)]
    return Machines(*relays, *WORKERS.difference(relays))


def new_client(nodes, machine):
    """Return a client that has no connections yet, and that collects its warnings."""
    nodes.client(machine).close()
    client = nodes.client(machine)
    client.call(collect_warnings)
    return client


def await_warning(client, host):
    (warning,) = until(lambda: client.call(link_warnings))
    assert address(client.machine) in warning and address(host) in warning
    return warning


@pytest.mark.parametrize("blocked", ["requests", "responses"])
def test_calls_take_a_relay_and_return_after_the_repair(nodes, user, name, blocked):
    machines = launch(user, name)
    user.call(deploy, name, "diaries", Diary, machines.other)
    client, ends = new_client(nodes, machines.deputy), (machines.deputy, machines.other)
    until(lambda: client.call(has_line_to_host, name))
    writing = client.start(write_until_stopped, name)
    client.call(await_writes, name)

    nodes.network.block(*(ends if blocked == "requests" else reversed(ends)))
    client.call(await_writes, name)
    client.call(use_everything, name, "during")
    assert "through a relay" in await_warning(client, machines.other)

    nodes.network.heal()  # the calls that were stuck now reach the host a second time
    until(lambda: client.call(has_line_to_host, name))
    client.call(use_everything, name, "after")
    client.call(stop_writing, name)
    writing.result(SOON_S)


def test_new_callers_of_every_kind_take_a_relay(nodes, user, name):
    machines = launch(user, name)
    user.call(deploy, name, "diaries", Diary, machines.other)
    user.call(deploy, name, "writers", Writer, machines.deputy)
    nodes.network.split([machines.deputy], [machines.other])
    client = new_client(nodes, machines.deputy)
    client.call(use_everything, name, "first")
    await_warning(client, machines.other)
    user.call(call_from_other_processes, name, machines.deputy)
    nodes.network.heal()
    until(lambda: client.call(has_line_to_host, name))


def test_a_gateway_takes_a_relay(nodes, user, name):
    machines = launch(user, name)
    user.call(deploy, name, "diaries", Diary, machines.other)
    nodes.network.split([machines.deputy], [machines.other])
    python = [*nodes.inside(machines.deputy), sys.executable, "-c"]
    command = [*python, ON_NODE.format(address(machines.deputy)), "gateway", name]
    variables = {**nodes.environment, "PAXOS_RAY_SECRET": SECRET}
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE) as gateway:
        try:
            url = gateway.stdout.readline().decode().strip()
            attach = f"import paxos_ray; island = paxos_ray.attach({name!r}, address={url!r})"
            program = f"{attach}; assert island.actors('diaries')[0].append(0) == 1"
            subprocess.run([*python, program], env=variables, check=True, timeout=SOON_S)
        finally:
            gateway.kill()


def test_calls_to_the_coordinators_node_take_the_deputy(nodes, user, name):
    machines = launch(user, name)
    user.call(deploy, name, "diaries", Diary, machines.coordinator)
    client = new_client(nodes, machines.other)
    client.call(work.await_deputy, name)
    until(lambda: client.call(has_line_to_host, name))
    nodes.network.split([machines.other], [machines.coordinator])
    client.call(use_everything, name, "during")
    assert "through a relay" in await_warning(client, machines.coordinator)


def test_calls_between_the_relays_nodes_take_a_citizen(nodes, user, name):
    machines = launch(user, name)
    user.call(deploy, name, "diaries", Diary, machines.coordinator)
    client = new_client(nodes, machines.deputy)
    client.call(work.await_deputy, name)
    until(lambda: client.call(has_line_to_host, name))
    nodes.network.split([machines.deputy], [machines.coordinator])
    client.call(use_everything, name, "during")
    assert "through a relay" in await_warning(client, machines.coordinator)


def test_without_lines_there_is_a_warning(nodes, user, name):
    machines = launch(user, name, lines=False)
    user.call(deploy, name, "diaries", Diary, machines.other)
    client = new_client(nodes, machines.deputy)
    assert client.call(append, name, "key", 0) == 1
    nodes.network.block(machines.deputy, machines.other)
    waiting = client.start(append, name, "key", 1)
    assert "No relay" in await_warning(client, machines.other)
    nodes.network.heal()
    assert waiting.result(2 * SOON_S) == 2


def test_a_lost_node_is_not_called_a_broken_link(nodes, user, name):
    machines = launch(user, name)
    user.call(traffic.deploy, name, 3)
    client = new_client(nodes, machines.deputy)
    client.call(traffic.begin, name)
    nodes.network.cut(machines.other)
    try:
        until(lambda: machines.other not in user.call(traffic.hosts, name).values())
        client.call(traffic.end, name)
        assert not client.call(link_warnings)
    finally:
        nodes.kill(machines.other)  # the machine reboots
