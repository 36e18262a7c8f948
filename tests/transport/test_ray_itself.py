"""Behaviour of Ray that the package relies on, but that Ray does not document. If a new release of
Ray changes it, these tests fail first.

The rest is tested where it is used: Ray's `Version mismatch` in `test_cluster.py`, the label of a
node's zone in `test_cluster_yaml.py`, and the loop of asynchronous actors in `test_uvloop.py`.
"""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

import pytest
import ray
from ray.exceptions import ActorDiedError, TaskUnschedulableError

import paxos_ray
from paxos_ray import Counter
from paxos_ray.coordinator.membership.nodes import living_nodes
from paxos_ray.durable.code.code_reader import remote_actor_class, remote_function
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_internals import actor_id
from paxos_ray.transport.rpc import signed_methods
from paxos_ray.transport.scheduling import pinned_to
from paxos_ray.wire.labels import selects
from paxos_ray.wire.signing import NO_SECRET

LIMIT_S = 60.0


@pytest.mark.parametrize(
    "condition",
    ["{id}", "!{id}", "in({id},{id})", "!in({other},{id})", "!in({other}, {id})", "!in({other})"],
)
@pytest.mark.parametrize("label", ["ray.io/node-id", "absent"])
def test_ray_reads_a_label_selector_as_the_package_does(cluster, label, condition) -> None:
    (node,) = living_nodes()
    selector = {label: condition.format(id=node.id, other="1" * 56)}
    # With a hard affinity, a task that does not fit fails instead of waiting.
    task = ray.remote(lambda: True).options(label_selector=selector, **pinned_to(node.id)).remote()
    if selects(tuple(selector.items()), node.labels):
        assert ray.get(task, timeout=LIMIT_S)
    else:
        with pytest.raises(TaskUnschedulableError):
            ray.get(task, timeout=LIMIT_S)


class Work:
    def __init__(self) -> None:
        self._credentials = NO_SECRET
        self._released = threading.Event()

    def hold(self) -> bool:
        return self._released.wait(LIMIT_S / 2)

    @ray.method(concurrency_group="quick")
    def release(self) -> None:
        self._released.set()


@signed_methods
class SignedWork(Work):
    pass


class Awaited:
    async def __init__(self) -> None:  # type: ignore[misc]
        await asyncio.sleep(0)
        self.loop = asyncio.get_running_loop()

    async def has_its_loop(self) -> bool:
        return self.loop is asyncio.get_running_loop()

    async def die(self) -> None:
        os.kill(os.getpid(), signal.SIGKILL)


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
def test_a_method_s_concurrency_group_is_kept_in_its_dict() -> None:
    """`signed_methods` copies it: a released `hold` shows that `release` did not wait for it."""
    actor = ray.remote(concurrency_groups={"quick": 1})(SignedWork).options(num_cpus=0).remote()
    peer = Peer(actor, NO_SECRET)
    held = peer.hold.remote()
    peer.release.remote().get(LIMIT_S)
    assert held.get(LIMIT_S) is True


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
def test_asynchronous_constructors_are_awaited_and_an_actor_s_death_has_its_id() -> None:
    actor = ray.remote(Awaited).options(num_cpus=0).remote()
    assert ray.get(actor.has_its_loop.remote(), timeout=LIMIT_S)
    with pytest.raises(ActorDiedError) as died:
        ray.get(actor.die.remote(), timeout=LIMIT_S)
    assert died.value.actor_id == actor_id(actor)


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
def test_a_remote_method_knows_its_class_and_a_task_its_function() -> None:
    actor = ray.remote(Awaited).options(num_cpus=0).remote()
    for method in actor.die, actor.die.options(name="a"), ray.get(ray.put(actor)).die:
        assert remote_actor_class(method.remote) == "Awaited"

    def work() -> None:
        pass

    task = ray.remote(num_cpus=0)(work)
    ray.get(task.remote(), timeout=LIMIT_S)  # Ray may wrap the function at its first call
    assert remote_function(task.remote) is work


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
def test_the_description_of_a_node() -> None:
    (node,) = living_nodes()
    assert node.id == ray.get_runtime_context().get_node_id()
    assert node.cpus == 4
    assert node.address


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
def test_workers_are_forked_in_tests() -> None:
    """`tests/conftest.py` uses a private option of Ray for this."""
    origin = ray.get(ray.remote(num_cpus=0)(lambda: os.getppid()).remote(), timeout=LIMIT_S)
    assert b"forked_worker.py" in Path(f"/proc/{origin}/cmdline").read_bytes()


UNCONNECTED = """
import ray
from paxos_ray.transport.ray_internals import without_auto_init

for function, arguments in {
    ray.get_actor: ("nobody",), ray.util.list_named_actors: (), ray.get: ([],), ray.wait: ([],)
}.items():
    bare = without_auto_init(function)
    assert bare is not function, f"{function.__name__} has no such hook any more"
    try:
        bare(*arguments)
    except Exception:
        pass
    assert not ray.is_initialized(), function
"""


def test_a_function_without_ray_s_hook_starts_no_cluster() -> None:
    subprocess.run([sys.executable, "-c", UNCONNECTED], check=True, timeout=LIMIT_S)


class Interruption:
    """While this is unpickled, Ray gets the result of another call."""

    def __reduce__(self) -> tuple[Any, ...]:
        return interrupt, ()


def interrupt() -> None:
    ray.put(b"").future()
    time.sleep(0.5)


@ray.remote(num_cpus=0)
def value_of(given: tuple[Any, Counter]) -> int:
    return given[1].value(timeout_s=LIMIT_S)


@pytest.mark.slow
def test_a_handle_can_be_unpickled_while_results_arrive(name: str) -> None:
    """Ray unpickles both under one lock."""
    counter = paxos_ray.launch(name).counter("sold")
    assert ray.get(value_of.remote((Interruption(), counter)), timeout=LIMIT_S) == 0


@ray.remote(num_cpus=0)
def same(counter: Counter) -> Counter:
    return counter


@ray.remote(num_cpus=0)
class Awaiting:
    async def value(self, given: list[Any]) -> int:
        counter = await same.remote(given[0])
        return int(await counter.value.remote())


@pytest.mark.slow
def test_a_task_s_result_with_the_first_handle_can_be_awaited(name: str) -> None:
    """Ray unpickles it in the thread that receives all responses, including the one for
    `ray.get_actor`."""
    counter = paxos_ray.launch(name).counter("sold")
    asked = Awaiting.remote().value.remote([ray.put(counter)])  # type: ignore[attr-defined]
    assert ray.get(asked, timeout=LIMIT_S) == 0
