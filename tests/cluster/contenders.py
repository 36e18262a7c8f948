"""Processes that compete for locks, permits, elections and queue items, and keep a `Ledger`."""

import os
import sys
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any

import paxos_ray
from tests.cluster.grant_ledger import LEASE_S, SESSION_S, Ledger

KINDS = "lock", "semaphore", "election", "queue"
OBJECTS = {kind: [f"{kind} {number}" for number in range(4)] for kind in KINDS}
PERMITS = 2

UPLOAD = "upload"
"""While a file of this name is next to the ledger, the gateways' clients send bulk data."""

UPLOAD_BYTES = 3_000_000


def launch(name: str) -> None:
    """Launch the island, and create its objects."""
    island = paxos_ray.launch(name, 3, session_ms=1_000 * SESSION_S, progress=False)
    for semaphore in OBJECTS["semaphore"]:
        island.semaphore(semaphore, PERMITS)
    for queue in OBJECTS["queue"]:
        island.queue(queue).put("job")


def contend_in_task(node: str, *arguments: Any) -> None:
    """Run `contend` in a Ray task on this node."""
    import ray  # a gateway's client has no use for it
    from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

    strategy = NodeAffinitySchedulingStrategy(node, soft=False)
    task = ray.remote(num_cpus=0, max_retries=0, scheduling_strategy=strategy)(contend)
    ray.get(task.remote(*arguments))


def contend(name: str, path: str, label: str, address: str | None = None) -> None:
    """Compete for each kind of object until the process is killed. `label` is also the seed."""
    island, ledger = paxos_ray.attach(name, address=address), Ledger(Path(path))
    island.counter("contenders").increment()
    for kind in KINDS:
        arguments = island, ledger, kind, Random(f"{label} {kind}")
        threading.Thread(target=_keep_contending, args=arguments, daemon=True).start()
    ledger.record("started", label=label, pid=os.getpid())
    while True:
        if address is not None and ledger.path.with_name(UPLOAD).exists():
            with suppress(paxos_ray.IslandError):
                island.large_map("uploads").put("latest", os.urandom(UPLOAD_BYTES))
        time.sleep(0.5)


def _keep_contending(island: Any, ledger: Ledger, kind: str, random: Random) -> None:
    while True:
        _attempt(island, ledger, kind, random)
        time.sleep(random.uniform(0, 0.3))


def _attempt(island: Any, ledger: Ledger, kind: str, random: Random) -> None:
    id, name, lost = uuid.uuid4().hex, random.choice(OBJECTS[kind]), threading.Event()
    is_kept_alive, has_callback = random.random() < 0.6, random.random() < 0.5
    work_s = random.uniform(1.1, 1.5) * LEASE_S if random.random() < 0.2 else random.random()

    def on_lost() -> None:
        ledger.update(id, "lost", reason="on_lost was called")
        lost.set()

    options: dict[str, Any] = {"on_lost": on_lost if has_callback else None}
    if is_kept_alive:
        options |= {"lease_ms": 1_000 * LEASE_S, "keep_alive": True}
    ledger.update(
        id,
        "asked",
        pid=os.getpid(),
        object=name,
        capacity=PERMITS if kind == "semaphore" else 1,
        is_kept_alive=is_kept_alive,
        has_callback=has_callback,
        work_s=work_s,
    )
    try:
        with _holding(getattr(island, kind)(name), kind, options) as (token, item):
            ledger.update(id, "entered", token=token, item=item)
            lost.wait(work_s)
            ledger.update(id, "left")
    except Exception as error:  # noqa: BLE001 - the audit decides whether a fault explains it
        ledger.update(id, "lost", reason=repr(error))


@contextmanager
def _holding(handle: Any, kind: str, options: dict[str, Any]) -> Iterator[tuple[int, int | None]]:
    """Hold a grant, and yield its token and the ID of its queue item."""
    if kind == "queue":
        with handle.taking(**options) as job:
            yield job.delivery, job.id
            handle.release(job.delivery)  # so that others compete for the same item
    else:
        with (handle.leading if kind == "election" else handle.held)(**options) as token:
            yield token, None


if __name__ == "__main__":
    contend(*sys.argv[1:])
