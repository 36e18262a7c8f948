"""Large arguments and results on Ray: as ObjectRefs, through a kill, and in backups."""

import os
import signal

import pytest
import ray

import paxos_ray
from paxos_ray.handles.large_map import referenced_values
from tests.support.soon import SOON_S, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens", "ignore::paxos_ray.SharedDisk"),
]

SIZE = 5 << 20
OPTIONS = {"parliament_floor": 1, "secret": "sixteen bytes or more"}


def server_class() -> type:
    class Server:
        steps = 0

        def push(self, gradient):
            self.steps += 1
            return self.steps, gradient[::-1]

    return Server


def test_a_keyed_result_survives_its_host_a_backup_and_an_archive(name, tmp_path):
    gradient, archive = os.urandom(SIZE), tmp_path / "archive"
    first = 1, gradient[::-1]

    def push(island, argument):
        method = island.actors("servers")["a"].push.options(idempotency_key="first")
        return method(argument, timeout_s=SOON_S)

    island = paxos_ray.launch(name, 1, storage=tmp_path / "files", archive=archive, **OPTIONS)
    try:
        servers = island.actors("servers", server_class(), hosts=1)
        assert push(island, ray.put(gradient)) == first
        (host,) = servers.status().hosts
        os.kill(host.pid, signal.SIGKILL)
        assert push(island, gradient) == first
        until(lambda: [each for each in archive.rglob("values/*") if each.is_file()])
        assert len(referenced_values(island._client)) == 1
        island.backup(tmp_path / "backup")
    finally:
        island.shutdown()
    restored = paxos_ray.restore(f"{name}-restored", tmp_path / "backup", 1, hold=False, **OPTIONS)
    try:
        assert push(restored, gradient) == first
        assert restored.actors("servers")["a"].push(b"") == (2, b"")
    finally:
        restored.shutdown()
