"""Detached steps on nodes that Ray drains."""

import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

import paxos_ray
from paxos_ray import context, step, workflow
from tests.cluster import work
from tests.cluster.client import Client
from tests.cluster.commands import drain
from tests.cluster.conftest import NODES
from tests.cluster.network import address
from tests.cluster.nodes import Cluster
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


def train(folder: Path) -> Any:
    """It saves only when its node is drained. The next attempt returns the deadline."""
    if context().last_checkpoint:
        return context().last_checkpoint
    context().emit(ray.get_runtime_context().get_node_id())
    try:
        while context().drain_deadline is None:
            time.sleep(0.05)
        context().checkpoint(context().drain_deadline)
        context().emit("it stays")
        time.sleep(3_600)
    finally:
        (folder / "cleaned up").touch()


class Job:
    @workflow
    async def fit(self, folder: Path, options: dict[str, Any]) -> Any:
        return await step.options(detached=True, ray_options=options)(train, folder)


def start(name: str, folder: Path, machines: list[int]) -> str:
    """Start a step that can run on these machines. Returns the id of its node."""
    ids = [
        node["NodeID"]
        for node in ray.nodes()
        if node["Alive"] and node["NodeManagerAddress"] in map(address, machines)
    ]
    options: dict[str, Any] = {"label_selector": {"ray.io/node-id": f"in({','.join(ids)})"}}
    if len(ids) == 1:
        options = {"scheduling_strategy": NodeAffinitySchedulingStrategy(ids[0], soft=False)}
    jobs = paxos_ray.attach(name).actors("jobs", Job, hosts=1)
    return next(jobs["a"].fit.options(run_id="r").start(folder, options).follow()).value


def run_on(name: str) -> paxos_ray.Run[Any]:
    return paxos_ray.attach(name).actors("jobs").run("a", "r")


def outcome(name: str) -> datetime:
    return run_on(name).result(SOON_S)


def attempts(name: str) -> list[tuple[str, str | None]]:
    return [(each.state, each.error) for each in run_on(name).steps()[0].attempts]


def outputs(name: str) -> int:
    return run_on(name).status().outputs


def machine_of(node: str) -> int:
    (place,) = [each["NodeManagerAddress"] for each in ray.nodes() if each["NodeID"] == node]
    return next(machine for machine in range(1, NODES + 1) if address(machine) == place)


def spare_machines(user: Client, name: str) -> list[int]:
    """Launch an island of one citizen, and return the machines without it."""
    status = user.call(work.launch, name, 1)
    return [machine for machine in range(1, NODES + 1) if work.avoids(status, machine)]


def test_a_step_saves_and_continues_on_another_node(
    nodes: Cluster, user: Client, name: str, tmp_path: Path
) -> None:
    node = user.call(start, name, tmp_path, spare_machines(user, name))
    machine = user.call(machine_of, node)
    earliest = datetime.now(UTC) + timedelta(seconds=599)
    try:
        drain(nodes, node)
        deadline = user.call(outcome, name)
    finally:
        nodes.kill(machine)
    assert earliest < deadline < datetime.now(UTC) + timedelta(seconds=600)
    assert not (tmp_path / "cleaned up").exists()
    lost = "lost", f"its node {address(machine)} was drained"
    assert user.call(attempts, name) == [lost, ("completed", None)]


def test_a_step_that_fits_no_other_node_stays_until_the_end(
    nodes: Cluster, user: Client, name: str, tmp_path: Path
) -> None:
    machine = spare_machines(user, name)[0]
    try:
        drain(nodes, user.call(start, name, tmp_path, [machine]))
        until(lambda: user.call(outputs, name) == 2)
    finally:
        nodes.kill(machine)
    lost = "lost", f"its node {address(machine)} was drained"
    until(lambda: user.call(attempts, name)[0] == lost)
