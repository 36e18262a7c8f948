"""An island on uvloop. Ray runs asynchronous actors on uvloop if it is installed.

Ray's images include it. `.ci/run all` also runs the demo, which grows and shrinks an island, on it.
The other tests run on asyncio's own loop: see `tests/support/lean_ray.py`.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.ray]

PROGRAM = """
import json
import time
import ray
from ray.exceptions import ActorUnavailableError
import paxos_ray
from paxos_ray.wire.settings import COORDINATOR, namespace
from tests.support.lean_node import lean_init

def loop_of(coordinator):
    return type(coordinator._router._loop).__module__

def loop():
    coordinator = ray.get_actor(COORDINATOR, namespace=namespace("shop"))
    while True:
        try:
            return ray.get(coordinator.__ray_call__.remote(loop_of), timeout=60)
        except ActorUnavailableError:  # the deputy has answered while Ray restarts it
            time.sleep(0.1)

with lean_init():
    ray.init(address="local", num_cpus=1, include_dashboard=False, log_to_driver=False)
island = paxos_ray.launch("shop", citizens=3)
sold = island.counter("sold")
loops = [loop()]
first = [sold.increment.remote() for _ in range(500)]
ray.kill(ray.get_actor(COORDINATOR, namespace=namespace("shop")), no_restart=False)
more = [sold.increment.remote() for _ in range(500)]
answers = [response.result(timeout_s=120) for response in first + more]
loops.append(loop())
print(json.dumps([loops, answers == list(range(1, 1001)), sold.value()]))
island.shutdown()
"""


@pytest.mark.usefixtures("diverted_notices")
def test_an_island_on_uvloop() -> None:
    """The coordinator is killed and restarted midway."""
    ran = subprocess.run(
        [sys.executable, "-c", PROGRAM],
        env={**os.environ, "RAY_USE_UVLOOP": "1", "WORKER_ORIGINS": "1"},
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=False,
    )
    assert ran.returncode == 0, ran.stderr
    assert json.loads(ran.stdout.splitlines()[-1]) == [["uvloop", "uvloop"], True, 1000]
