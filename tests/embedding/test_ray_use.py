import pickle
import subprocess
import sys
import time
from pathlib import Path

import pytest
import ray

import paxos_ray
from paxos_ray import step
from tests.durable.source.projects import project  # noqa: F401 - a fixture
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


@ray.remote(num_cpus=0)
def double(value):
    return 2 * value


@ray.remote(num_cpus=0)
def hang(path):
    Path(path, "begun").touch()
    try:
        while True:
            time.sleep(0.01)
    finally:
        Path(path, "ended").touch()


@ray.remote(num_cpus=0)
def count(handle):
    return handle.value()


@ray.remote(num_cpus=0)
class Model:
    def predict(self):
        return 7


class Jobs:
    def __init__(self):
        self.value = None

    def keep(self, value):
        self.value = value

    def kept(self):
        return self.value

    def predict(self):
        return ray.get(self.value.predict.remote())

    @paxos_ray.workflow
    async def quadruple(self, value):
        stored = await step.options(by_reference=True)(double.remote, value)
        return await step(double.remote, stored)

    @paxos_ray.workflow
    async def hang(self, path, **options):
        await step.options(**options)(hang.remote, path)


def test_a_step_is_a_ray_task(cluster, embed):
    assert embed().actors("jobs", Jobs)["a"].quadruple.start(3).result(SOON_S) == 12


def test_a_cancelled_run_cancels_its_task(cluster, embed, tmp_path):
    run = embed().actors("jobs", Jobs)["a"].hang.start(str(tmp_path), grace_s=3_600)
    until((tmp_path / "begun").exists)
    run.cancel()
    until((tmp_path / "ended").exists)


def test_a_task_times_out(cluster, embed, tmp_path):
    run = embed().actors("jobs", Jobs)["a"].hang.start(str(tmp_path), timeout_s=0.2, attempts=1)
    with pytest.raises(TimeoutError, match="hang"):
        run.result(SOON_S)


def test_an_object_ref_is_an_argument(cluster, embed):
    island = embed()
    job = island.actors("jobs", Jobs)["a"]
    job.keep(double.remote(4))
    island.map("prices").put("rope", ray.put(5))
    assert (job.kept(), island.map("prices").get("rope")) == (8, 5)


def test_a_state_keeps_the_handle_of_a_ray_actor(cluster, embed):
    island, model = embed(), Model.remote()
    island.actors("jobs", Jobs)["a"].keep(model)
    island.shutdown()
    assert embed().actors("jobs", Jobs)["a"].predict() == 7
    ray.kill(model)


def test_a_handle_in_another_process_says_what_to_do(cluster, embed):
    with pytest.raises(ray.exceptions.RayError, match="another process has embedded"):
        ray.get(count.remote(embed().counter("visits")), timeout=SOON_S)


def test_a_pickled_handle_outlasts_a_restart(embed, tmp_path):
    island = embed()
    pickled = pickle.dumps(island.counter("visits"))
    island.shutdown()
    early = pickle.loads(pickled)
    other = embed(storage=tmp_path / "other")
    with pytest.raises(paxos_ray.UnknownIsland, match="which has stopped"):
        early.increment()
    other.shutdown()
    assert pickle.dumps(embed().counter("visits")) == pickled
    assert (early.increment(), pickle.loads(pickled).increment()) == (1, 2)


ORDERS = """
    import ray
    from paxos_ray import context, step, workflow
    from shop import prices

    @ray.remote(num_cpus=0)
    def quote():
        return prices.PRICE

    class Order:
        @workflow(pinned=True)
        async def quote_later(self):
            context().emit("begun")
            await context().receive("go")
            return await step(quote.remote)
"""


def test_the_task_of_a_pinned_run_has_its_version(cluster, embed, project):  # noqa: F811
    island = embed()
    cls = project.release({"shop/orders.py": ORDERS, "shop/prices.py": "PRICE = 1"}).Order
    run = island.actors("orders", cls, source=True)["a"].quote_later.options(run_id="1").start()
    next(run.follow())
    island.shutdown()
    orders = embed().actors("orders", project.release({"shop/prices.py": "PRICE = 2"}).Order)
    orders.run("a", "1").signal("go")
    assert orders.run("a", "1").result(SOON_S) == 1


PROGRAM = """
import sys, threading, time, ray, paxos_ray
from paxos_ray.durable.runtime import workers
from ray._private import auto_init_hook

workers.IDLE_S = 0.05
starts = []

def connect():  # as Ray's own, but with a small cluster
    if not ray.is_initialized():
        starts.append(threading.current_thread())
        ray.init("local", num_cpus=1, include_dashboard=False, object_store_memory=80 << 20)

auto_init_hook.auto_init_ray = connect

@ray.remote
def double(value):
    return 2 * value

class Jobs:
    def add(self, value):
        return value + 1

    @paxos_ray.workflow
    async def run(self, value):
        return await paxos_ray.step(double.remote, value)

island = paxos_ray.embed("shop", storage=sys.argv[1])
job = island.actors("jobs", Jobs)["a"]
print("without Ray:", job.add(1), island.status().health, len(starts))
first = job.run.start(2).result(90)
starts[0].join(1)
print("with Ray:", first, starts[0].is_alive(), job.run.start(3).result(30))
ray.shutdown()
print("after Ray:", job.add(2), island.status().health, ray.is_initialized(), len(starts))
"""


@pytest.mark.ray
def test_only_the_program_s_own_task_starts_ray(tmp_path):
    """Linux kills the processes of a local cluster with the thread that started them."""
    command = [sys.executable, "-c", PROGRAM, tmp_path]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=240, check=False)
    assert [line for line in ended.stdout.splitlines() if " Ray: " in line] == [
        "without Ray: 2 healthy 0",
        "with Ray: 4 True 6",
        "after Ray: 3 healthy False 1",
    ], ended.stderr
