"""Measures how long each kind of work waits when one of three worker nodes is cut off.

The nodes are network namespaces on this machine (`tests.cluster`), with Ray's default health
checks. Every fault gets a new island, under the load in `tests.cluster.traffic`.
"""

import os
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress

import ray
from ray.exceptions import RayError
from rich.console import Console

import paxos_ray
from paxos_ray.transport.scheduling import preferring
from paxos_ray.wire.settings import COORDINATOR
from tests.cluster import traffic, work
from tests.cluster.client import Client
from tests.cluster.nodes import HEAD, Cluster

KINDS = ("coordinator", "other", "only_host", "step_and_singleton")
NODES = 3
NAME = "benchmark"
SETTLE_S = 3.0
TIMEOUT_S = 300.0


def measure(console: Console, kinds: Sequence[str], faults: int) -> dict[str, list[float]]:
    """Inject each kind of fault `faults` times, and return the measurements by name."""
    pauses: dict[str, list[float]] = defaultdict(list)
    with Cluster.up(NODES) as cluster:
        user = cluster.client(HEAD)
        for kind in kinds:
            for _ in range(faults):
                user.call(work.launch, NAME, NODES)
                if kind == "step_and_singleton":
                    found = _lose_step_and_singleton(cluster, user)
                else:
                    found = _lose_host(cluster, user, kind)
                listed = ", ".join(f"{what} {pause_s:.1f} s" for what, pause_s in found.items())
                load = os.getloadavg()[0]
                console.print(f"{kind}: {listed} (load average {load:.1f})", highlight=False)
                for what, pause_s in found.items():
                    pauses[f"node_loss.{kind}.{what}_s"].append(pause_s)
                cluster.restore()
                user.call(work.shutdown, NAME)
    return pauses


def _lose_host(cluster: Cluster, user: Client, kind: str) -> dict[str, float]:
    user.call(traffic.deploy, NAME, 1 if kind == "only_host" else 2)
    user.call(traffic.begin, NAME)
    time.sleep(SETTLE_S)
    coordinator = user.call(traffic.machine_of_actor, NAME, COORDINATOR)
    machines = user.call(traffic.hosts, NAME).values()
    (machine,) = [each for each in machines if (each == coordinator) != (kind == "other")]
    cluster.network.cut(machine)
    pauses = user.call(traffic.pauses_s, NAME, time.monotonic(), timeout_s=TIMEOUT_S)
    user.call(traffic.end, NAME)
    return pauses


def _lose_step_and_singleton(cluster: Cluster, user: Client) -> dict[str, float]:
    machine = user.call(traffic.machine_of_actor, NAME, COORDINATOR) % NODES + 1
    user.call(start_both, user.call(traffic.node_ids)[machine])
    cluster.network.cut(machine)
    fault = time.monotonic()
    waits = {"detached_step": user.start(await_step), "singleton": user.start(await_singleton)}
    pauses = {what: wait.result(TIMEOUT_S) - fault for what, wait in waits.items()}
    cluster.kill(machine)
    return pauses


# -- in the client --------------------------------------------------------------------------------


def train() -> float:
    """Run forever in the first attempt. The next one returns the time at which it started."""
    if paxos_ray.context().last_checkpoint is None:
        paxos_ray.context().checkpoint("started")
        paxos_ray.context().emit("running")
        time.sleep(TIMEOUT_S)
    return time.monotonic()


class Training:
    """A workflow with one detached step."""

    @paxos_ray.workflow
    async def fit(self, node: str) -> float:
        """Run the step, on `node` if possible."""
        options = {"num_cpus": 0.1, **preferring(node)}
        return await paxos_ray.step.options(detached=True, ray_options=options)(train)


class Clock:
    """A singleton that knows when it started."""

    def __init__(self) -> None:
        self._started_at = time.monotonic()

    def started_at(self) -> float:
        """Return the monotonic time at which this instance started."""
        return self._started_at


def start_both(node: str) -> None:
    """Start a detached step and a singleton on this node."""
    island = paxos_ray.attach(NAME)
    trainings = island.actors("trainings", Training, hosts=2, progress=False)
    next(trainings[0].fit.options(run_id="only").start(node).follow())
    clock = island.singleton("clock", Clock, ray_options={"num_cpus": 0.1, **preferring(node)})
    ray.get(clock.started_at.remote())


def await_step() -> float:
    """Return the monotonic time at which the step ran again."""
    began: float = paxos_ray.attach(NAME).actors("trainings").run(0, "only").result(TIMEOUT_S)
    return began


def await_singleton() -> float:
    """Return the monotonic time at which the singleton ran again."""
    clock = paxos_ray.attach(NAME).singleton("clock", Clock)
    while True:
        with suppress(RayError):
            return float(ray.get(clock.started_at.remote()))
        time.sleep(0.5)
