"""What the examples in this folder share: a Ray and an island on this machine."""

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import ray

import paxos_ray

# Otherwise Ray reports its usage, and pyarrow may ask a cloud's metadata address for a region.
os.environ.update(RAY_USAGE_STATS_ENABLED="0", AWS_EC2_METADATA_DISABLED="true")


def run_examples(*examples: Callable[[paxos_ray.Island, Path], None]) -> None:
    """Call each with the island and an empty folder. On a cluster, all nodes must see that."""
    ray.init(address="local", num_cpus=2, include_dashboard=False)
    island = paxos_ray.launch("ray-steps", progress=False)
    for example in examples:
        began = time.monotonic()
        with TemporaryDirectory() as folder:
            example(island, Path(folder))
        print(f"that took {time.monotonic() - began:.0f} s")
    island.shutdown()
    ray.shutdown()


def kill_the_host(group: Any) -> None:
    """The island starts another one."""
    os.kill(group.status().hosts[0].pid, signal.SIGKILL)
    print("the host was killed")


def attempts_at(run: paxos_ray.Run[Any], name: str) -> list[str]:
    """The states of the attempts at the step of this name."""
    (step,) = (step for step in run.steps() if step.name == name)
    return [attempt.state for attempt in step.attempts]
