"""Starts Ray, launches an island and waits for a first result, using the release on its path.

Prints its timings in seconds, as JSON. The arguments are the wall-clock time at which it was
started and, optionally, the island's `storage`.
"""

import json
import logging
import sys
import warnings
from contextlib import suppress
from statistics import median
from time import perf_counter, sleep, time
from typing import Any

import ray

import paxos_ray

_STEPS = 3
_DEPUTY_POLL_INTERVAL_S = 0.1


def job_class() -> type:
    """Return a local class, which is deployed without any files."""

    class Job:
        @paxos_ray.workflow
        async def plain(self) -> None:
            await paxos_ray.step(int)

        @paxos_ray.workflow
        async def detached(self) -> None:
            await paxos_ray.step.options(detached=True)(int)

    return Job


def measure(started_at: float, storage: str | None = None) -> dict[str, float]:
    """Return the duration of each phase, and the total time to the first result."""
    ray.init(
        address="local", include_dashboard=False, log_to_driver=False, logging_level=logging.ERROR
    )
    has_ray_at = time()
    island = paxos_ray.launch("shop", storage=storage, progress=False)  # includes imports
    launched_at = time()
    jobs: Any = island.actors("jobs", job_class(), progress=False)
    jobs["first"].plain()
    has_result_at = time()
    _await_deputy()
    steps_s = []
    for _ in range(_STEPS):
        began = perf_counter()
        jobs["first"].detached()
        steps_s.append(perf_counter() - began)
    return {
        "ray": has_ray_at - started_at,
        "launch": launched_at - has_ray_at,
        "deployment": has_result_at - launched_at,
        "first_result": has_result_at - started_at,
        "detached_step": median(steps_s),
    }


def _await_deputy() -> None:
    """Wait for the deputy, which starts last and would compete with a step for CPU."""
    deputy: Any = None
    while deputy is None:
        sleep(_DEPUTY_POLL_INTERVAL_S)
        with suppress(ValueError):
            deputy = ray.get_actor("deputy", namespace="paxos_ray/shop")
    ray.get(deputy.__ray_ready__.remote())


if __name__ == "__main__":
    warnings.simplefilter("ignore")  # for example, the shared-disk warning
    try:
        times_s = measure(float(sys.argv[1]), *sys.argv[2:])
        print(json.dumps(times_s), flush=True)  # noqa: T201
    finally:
        ray.shutdown()
