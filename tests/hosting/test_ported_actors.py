"""The porting guide's actors hold 50 and 100 MB, and match plain ones through kills."""

import os
import re
import signal
from pathlib import Path

import pytest
import ray

import paxos_ray
from tests.support.soon import await_status, is_whole

np = pytest.importorskip("numpy")

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk")]

GUIDE = Path(__file__).parents[2] / "docs" / "porting.md"
CAPACITY = 50_000
BATCH = 1_000


def guide_class(name):
    (source,) = re.findall(rf"^class {name}:.*?\n\n\n", GUIDE.read_text(), re.M | re.S)
    scope = {"__name__": "guide", "np": np, "paxos_ray": paxos_ray}
    exec(source, scope)
    return scope[name]


def test_the_replay_buffer_matches_a_list(name, tmp_path):
    island = paxos_ray.launch(name, storage=tmp_path)
    buffers = island.actors("buffers", guide_class("ReplayBuffer"), args=(CAPACITY, 7), hosts=1)
    buffer = buffers["cartpole"]
    expected = []
    sampler = np.random.default_rng(7)
    environment = np.random.default_rng(8)

    def add_and_sample(victim=None):
        batch = [environment.random(500, dtype=np.float32) for _ in range(BATCH)]
        added = buffer.add.remote(batch)
        sampled = buffer.sample.remote(256)
        if victim is not None:
            os.kill(victim, signal.SIGKILL)
        expected.extend(batch)
        del expected[:-CAPACITY]
        indexes = sampler.choice(len(expected), 256, replace=False)
        added.result()
        assert np.array_equal(sampled.result(), [expected[index] for index in indexes])

    for _ in range(CAPACITY // BATCH):
        add_and_sample()
    add_and_sample(buffers.status().hosts[0].pid)
    status = await_status(island, is_whole)
    add_and_sample(status.leader.pid)
    add_and_sample()
    assert buffers.inspect("cartpole").collections["transitions"].size_bytes > 100_000_000


def test_the_parameter_server_matches_a_ray_actor(name, tmp_path):
    size = 50_000_000 // 8
    cls = guide_class("ParameterServer")
    island = paxos_ray.launch(name, storage=tmp_path)
    servers = island.actors("servers", cls, args=(size,), hosts=1)
    server = servers["run 1"]
    plain = ray.remote(num_cpus=0)(guide_class("ParameterServer")).remote(size)
    rng = np.random.default_rng(7)

    def apply(batch, victim=None):
        gradient = rng.standard_normal(size)
        keyed = server.apply.options(idempotency_key=f"batch {batch}")
        applied = keyed.remote(gradient)
        ray.get(plain.apply.remote(gradient))
        if victim is not None:
            os.kill(victim, signal.SIGKILL)
        applied.result(120)
        keyed(ray.put(gradient))  # as in a task that Ray runs again
        assert np.array_equal(server.weights(), ray.get(plain.weights.remote()))

    apply(0)
    apply(1, servers.status().hosts[0].pid)
    apply(2, await_status(island, is_whole).leader.pid)
    apply(3, servers.status().hosts[0].pid)
    ray.kill(plain)
