"""Islands on Ray's real autoscaler, with local processes as nodes.

    sudo .venv/bin/python -m tests.cluster.autoscaled releases
    sudo .venv/bin/python -m tests.cluster.autoscaled churn --minutes 20

Each command runs in its own PID, mount and network namespaces, so it cannot reach outside addresses
and everything it starts exits with it.
"""

import json
import os
import random
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import ray
import typer
from ray.autoscaler._private.fake_multi_node.node_provider import (
    FAKE_HEAD_NODE_ID,
    FAKE_HEAD_NODE_TYPE,
    FakeMultiNodeProvider,
)
from ray.autoscaler.sdk import request_resources

import paxos_ray
from paxos_ray import context, step
from tests.cluster import work
from tests.support import lean_node
from tests.support.logged_errors import python_path
from tests.support.soon import SOON_S, is_whole, until

ROOT = Path(__file__).resolve().parents[2]
INSIDE = "PAXOS_RAY_OWN_NAMESPACES"
IDLE_S = 4.0
"""How long a node must be idle before the autoscaler releases it."""

LONGEST_CALL_S = 30.0
NOTICE_S = 15
PLAIN_NODES = 3

app = typer.Typer(
    help=__doc__, no_args_is_help=True, add_completion=False, pretty_exceptions_enable=False
)


# -- the cluster ----------------------------------------------------------------------------------


class LeanProvider(FakeMultiNodeProvider):
    """Ray's single-computer node provider. Runs in the autoscaler's process."""

    def create_node_with_resources_and_labels(self, *arguments: Any) -> Any:
        with self.lock, lean_node.lean_init(head=False):
            return super().create_node_with_resources_and_labels(*arguments)


def _node_type(most: int, labels: dict[str, str], **resources: int) -> dict[str, Any]:
    resources["object_store_memory"] = 80 << 20
    return {"resources": resources, "labels": labels, "node_config": {}, "max_workers": most}


def _config(spot_nodes: int) -> dict[str, Any]:
    flags = "use_node_id_as_ip launch_multiple disable_node_updaters disable_launch_config_check"
    commands = "initialization setup head_setup worker_setup head_start_ray worker_start_ray"
    return {
        "cluster_name": "test",
        "max_workers": 10,
        "idle_timeout_minutes": IDLE_S / 60,
        "provider": {
            "type": "external",
            "module": "tests.cluster.autoscaled.LeanProvider",
            "head_node_id": FAKE_HEAD_NODE_ID,
            **dict.fromkeys(flags.split(), True),
        },
        "head_node_type": FAKE_HEAD_NODE_TYPE,
        "available_node_types": {
            FAKE_HEAD_NODE_TYPE: _node_type(0, {}, CPU=0),
            "plain": _node_type(PLAIN_NODES, {}, CPU=1, plain=1),
            "gpu": _node_type(1, {}, CPU=2, GPU=1),
            "spot": _node_type(spot_nodes, {"ray.io/market-type": "spot"}, CPU=2, GPU=1),
        },
        "auth": {},
        "file_mounts": {},
        "cluster_synced_files": [],
        "file_mounts_sync_continuously": False,
        **{f"{kind}_commands": [] for kind in commands.split()},
    }


def _enter_namespaces(version: int) -> None:
    """Re-execute this command in new namespaces, with the given autoscaler version."""
    if INSIDE in os.environ:
        return
    Path("/tmp/ray").mkdir(exist_ok=True)
    unshare = ["unshare", "--pid", "--net", "--mount-proc", "--kill-child"]
    prepare = "ip link set lo up && mount -t tmpfs tmpfs /tmp/ray && mount -t tmpfs tmpfs /dev/shm"
    # The shell remains PID 1, which adopts and reaps all orphans.
    shell = ["sh", "-c", f'{prepare} && "$@"; exit $?', "sh"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RAY_")}
    environment |= {
        INSIDE: "1",
        "PYTHONPATH": python_path(ROOT),
        "WORKER_ORIGINS": "1",
        "AUTOSCALER_UPDATE_INTERVAL_S": "1",
        "RAY_FAKE_CLUSTER": "1",
        "RAY_AUTH_MODE": "disabled",
        "RAY_USAGE_STATS_ENABLED": "0",
        "RAY_enable_autoscaler_v2": str(version - 1),
        "RAY_enable_worker_prestart": "0",
        "RAY_START_HOOK": lean_node.HOOK,
    }
    command = [sys.executable, "-m", "tests.cluster.autoscaled", *sys.argv[1:]]
    os.execvpe(unshare[0], [*unshare, *shell, *command], environment)


@contextmanager
def _island(spot_nodes: int, version: int) -> Iterator[paxos_ray.Island]:
    """Launch an island on `PLAIN_NODES` nodes that only the island keeps from being released."""
    _enter_namespaces(version)
    config = Path("/tmp/ray/autoscaling.json")
    config.write_text(json.dumps(_config(spot_nodes)))
    head = {
        "RAY_CLOUD_INSTANCE_ID": FAKE_HEAD_NODE_ID,
        "RAY_OVERRIDE_NODE_ID_FOR_TESTING": FAKE_HEAD_NODE_ID,
        "RAY_NODE_TYPE_NAME": FAKE_HEAD_NODE_TYPE,
    }
    command = [sys.executable, "-m", "ray.scripts.scripts", "start", "--head", "--num-cpus=0"]
    command += [f"--autoscaling-config={config}", "--object-store-memory=100000000"]
    command += ["--disable-usage-stats", "--include-dashboard=false", "--include-log-monitor=false"]
    subprocess.run(command, env=os.environ | head, check=True, stdout=subprocess.DEVNULL)
    ray.init("auto", log_to_driver=False, logging_level="ERROR")
    request_resources(bundles=[{"plain": 1}] * PLAIN_NODES)
    until(lambda: len(_nodes("plain")) == PLAIN_NODES)
    island = paxos_ray.launch("shop", progress=False)
    request_resources()
    yield island
    island.shutdown()
    until(lambda: not ray.util.list_named_actors(all_namespaces=True))
    until(lambda: len(_nodes("memory")) == 1)
    typer.echo("After the shutdown, no actor and no worker node is left.")


def _nodes(resource: str) -> set[str]:
    """Return the live nodes that have the given resource."""
    return {n["NodeID"] for n in ray.nodes() if n["Alive"] and n["Resources"].get(resource)}


def _avoids_gpu_nodes() -> bool:
    """Return whether no long-lived island process is on a GPU node. Spot nodes also have GPUs."""
    return set(work.homes("shop").values()).isdisjoint(_nodes("GPU"))


# -- the application ------------------------------------------------------------------------------


def train(epochs: int, epoch_s: float) -> int:
    """Count each epoch once, even if it reruns. Stop early if the run is in the `stop` map."""
    here = context()
    for epoch in range(here.last_checkpoint or 0, epochs):
        if here.island.map("stop").get(here.run_id):
            return epoch
        time.sleep(epoch_s)
        here.island.counter("epochs").increment.options(idempotency_key=f"{here.run_id} {epoch}")()
        here.checkpoint(epoch + 1)
    return epochs


class Trainer:
    def __init__(self) -> None:
        self.calls = 0

    def count(self) -> int:
        self.calls += 1
        return self.calls

    @paxos_ray.workflow
    async def fit(self, epochs: int, epoch_s: float, cpus: int) -> int:
        resources = {"num_gpus": 1, "num_cpus": cpus}
        return await step.options(detached=True, ray_options=resources)(train, epochs, epoch_s)


@app.command()
def releases(version: int = typer.Option(2, min=1, max=2, help="Of Ray's autoscaler.")) -> None:
    """Deploy and renew while a training run uses a GPU node. Only that node must be released."""
    with _island(0, version) as island:
        plain = _nodes("plain")
        trainers = island.actors("trainers", Trainer, hosts=1, progress=False)
        run = trainers["a"].fit.start(10_000, 0.5, 2)
        until(island.counter("epochs").value, run.status)
        island.actors("others", Trainer, hosts=4, progress=False)
        island.renew(progress=False)
        assert _avoids_gpu_nodes()
        island.map("stop").put(run.id, True)
        assert run.result() == island.counter("epochs").value()
        until(lambda: not _nodes("GPU"))
        assert _nodes("plain") == plain, "the island keeps its nodes without reserving CPUs"
        assert is_whole(island.status(timeout_s=SOON_S))


# -- churn ----------------------------------------------------------------------------------------


@ray.remote(num_cpus=1, max_retries=-1)
def other_work() -> None:
    time.sleep(5)


def _keep_full(stop: threading.Event) -> None:
    pending: list[Any] = []
    while not stop.is_set():
        pending += [other_work.remote() for _ in range(14 - len(pending))]
        _, pending = ray.wait(pending, timeout=1)
    ray.get(pending)


def _count(increment: Callable[[], int], stop: threading.Event) -> tuple[int, float]:
    """Increment until stopped. Return the number of calls and the highest latency."""
    count, longest_s = 0, 0.0
    while not stop.wait(0.05):
        began = time.monotonic()
        count += 1
        assert increment() == count
        longest_s = max(longest_s, time.monotonic() - began)
    return count, longest_s


def _keep_training(trainer: Any, stop: threading.Event) -> int:
    """Train until stopped and return the number of epochs."""
    epochs = 0
    while not stop.is_set():
        epochs += trainer.fit(40, 0.5, 0)
    return epochs


def _raylets() -> dict[str, Any]:
    """Return the raylet processes by node ID. Ray is slower to notice that one has exited."""
    import psutil  # bundled with Ray

    return {
        argument.removeprefix("--node_id="): process
        for process in psutil.process_iter(["name", "cmdline"])
        for argument in process.info["cmdline"] or ()
        if process.info["name"] == "raylet" and argument.startswith("--node_id=")
    }


def _end_node(node: str) -> None:
    """Kill a node's raylet and all of its descendants."""
    import psutil

    if raylet := _raylets().get(node):
        for process in (raylet, *raylet.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                process.kill()


def _disturb(island: paxos_ray.Island, chance: random.Random) -> str:
    """Inject one fault, and return its name."""
    spot = sorted(
        {node.id for node in island.status(timeout_s=SOON_S).nodes if node.is_spot}
        & _raylets().keys()
    )
    fault = chance.choice(["host", "voter", "coordinator", *["drain", "loss"] * 2 * bool(spot)])
    if fault in ("drain", "loss"):
        node = chance.choice(spot)
        if fault == "drain":
            work.drain(node, NOTICE_S)
            time.sleep(NOTICE_S)
        _end_node(node)
        return fault
    status = island.status(timeout_s=SOON_S)
    pids = {
        "host": [host.pid for group in status.actors for host in group.hosts if host.pid],
        "voter": [citizen.pid for citizen in status.citizens if citizen.pid],
        "coordinator": [status.coordinator_pid],
    }
    os.kill(chance.choice(pids[fault]), signal.SIGKILL)
    return fault


@app.command()
def churn(minutes: float = 20.0, seed: int = 0) -> None:
    """Count and train on a saturated cluster with node churn.

    Spot nodes are added, drained and lost, and the island's processes are killed.
    """
    chance, stop, faults = random.Random(seed), threading.Event(), []
    with _island(2, 2) as island, ThreadPoolExecutor(5) as pool:
        trainers = island.actors("trainers", Trainer, progress=False)
        increments = island.counter("calls").increment, trainers["calls"].count
        counting = [pool.submit(_count, increment, stop) for increment in increments]
        training = [pool.submit(_keep_training, trainers[key], stop) for key in "ab"]
        filling = pool.submit(_keep_full, stop)
        try:
            end = time.monotonic() + 60 * minutes
            while time.monotonic() < end:
                time.sleep(chance.uniform(5, 15))
                until(lambda: is_whole(island.status(timeout_s=SOON_S)))
                until(_avoids_gpu_nodes, lambda: work.homes("shop"))  # Ray places restarted actors
                faults.append(_disturb(island, chance))
                typer.echo(f"{(end - time.monotonic()) / 60:.1f} minutes left, after: {faults[-1]}")
        finally:
            stop.set()
        filling.result()
        epochs = sum(each.result() for each in training)
        assert island.counter("epochs").value() == epochs
        typer.echo(f"Faults: { {fault: faults.count(fault) for fault in sorted(set(faults))} }")
        typer.echo(f"{epochs} epochs have counted once each.")
        for name, each in zip(("counter", "durable actor"), counting, strict=True):
            count, longest_s = each.result()
            typer.echo(f"{count} calls of a {name} were exact. The longest took {longest_s:.1f} s.")
            assert longest_s < LONGEST_CALL_S
        until(lambda: not _nodes("GPU"))
        typer.echo("No GPU node is left.")


if __name__ == "__main__":
    # Import by full name so that other processes import the application instead of receiving a
    # copy.
    from tests.cluster.autoscaled import app as main

    main()
