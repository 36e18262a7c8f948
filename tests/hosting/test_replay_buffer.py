"""The porting guide's replay buffer holds 100 MB, and matches a plain list through kills."""

import os
import re
import signal
from pathlib import Path

import pytest

import paxos_ray
from tests.support.soon import await_status, is_whole

np = pytest.importorskip("numpy")

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk")]

GUIDE = Path(__file__).parents[2] / "docs" / "porting.md"
CAPACITY = 50_000
BATCH = 1_000


def buffer_class():
    (source,) = re.findall(r"^class ReplayBuffer:.*?\n\n\n", GUIDE.read_text(), re.M | re.S)
    scope = {"__name__": "guide", "np": np, "paxos_ray": paxos_ray}
    exec(source, scope)
    return scope["ReplayBuffer"]


def test_it_matches_a_list_while_its_host_and_the_leader_are_killed(name, tmp_path):
    island = paxos_ray.launch(name, storage=tmp_path)
    buffers = island.actors("buffers", buffer_class(), args=(CAPACITY, 7), hosts=1)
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
