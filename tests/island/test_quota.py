"""A full island rejects growth, and keeps running."""

import os
import signal
import time
from pathlib import Path
from typing import Any

import pytest
import ray

import paxos_ray
from paxos_ray import IslandFull, testing
from tests.machines.replica.quotas import Notes
from tests.support.crash import crash
from tests.support.soon import SOON_S, await_status, is_whole, until

pytestmark = pytest.mark.filterwarnings(
    "ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens"
)

QUOTA = 1_000_000


@pytest.mark.parametrize("quota", [0, -1, True, "2GB", 1 << 63])
def test_a_quota_is_a_number_of_bytes(quota: Any) -> None:
    for start in (testing.island, paxos_ray.launch):
        with pytest.raises(paxos_ray.InvalidArgument, match="quota_bytes"):
            start("shop", quota_bytes=quota)


def test_a_local_island_is_full_and_regains_space_immediately() -> None:
    with testing.island(quota_bytes=QUOTA) as island:
        notes, jobs = island.deploy("notes", Notes), island.queue("jobs")
        for make_room in (notes.clear, lambda: island.set_quota(None)):
            notes.add(QUOTA)
            with pytest.raises(IslandFull):
                jobs.put(1)
            make_room()
            jobs.put(1)


@pytest.mark.slow
def test_the_quota_survives_a_kill_a_restart_and_a_restore(name: str, tmp_path: Path) -> None:
    def check_full(island: paxos_ray.Island) -> None:
        status = await_status(island, lambda s: is_whole(s) and s.full and s.state_bytes)
        assert status.quota_bytes == QUOTA < status.object_bytes["blobs"] < 1.2 * QUOTA
        assert status.health_reason.startswith("The island is full")
        with pytest.raises(IslandFull):
            island.map("blobs").put("c", 1)

    island = paxos_ray.launch(name, storage=tmp_path / "files", quota_bytes=QUOTA)
    island.map("blobs").put("a", bytes(900_000))
    status = await_status(island, lambda status: status.alarms)
    assert "of its quota of 1.0 MB" in status.alarms[0] and not status.full
    island.map("blobs").put("b", bytes(200_000))
    check_full(island)
    os.kill(island.status().leader_pid, signal.SIGKILL)
    check_full(island)
    crash(name)
    island = paxos_ray.launch(name, storage=tmp_path / "files")
    check_full(island)
    island.backup(tmp_path / "backup")
    island.shutdown()
    island = paxos_ray.restore(name, tmp_path / "backup", 1)
    check_full(island)
    island.map("blobs").delete("a")
    await_status(island, lambda status: not status.alarms)
    island.map("blobs").put("c", 1)
    island.shutdown()


class Chat:
    def __init__(self) -> None:
        self.lines: paxos_ray.DurableList[bytes] = paxos_ray.DurableList()

    def say(self, size: int) -> None:
        self.lines.append(bytes(size))

    def clear(self) -> None:
        self.lines.clear()

    def count(self) -> int:
        return len(self.lines)


def test_actors_can_shrink_and_their_messages_wait_for_space() -> None:
    with testing.island(quota_bytes=QUOTA) as island:
        chats = island.actors("chats", Chat, attempts=1)
        chats["bob"].say.options(delay_ms=100).send(10_000)
        chats["ann"].say(QUOTA)
        for refused in (chats["ann"].say, chats["ann"].say.send):
            with pytest.raises(IslandFull):
                refused(10_000)
        with pytest.warns(testing.UnheardError, match="IslandFull"):
            island.advance(10_000)
        assert chats["ann"].count() == 1
        chats["ann"].clear()
        chats["ann"].say(10_000)
        island.advance(60_000)
        assert chats["bob"].count() == 1


def write_when_full(writes: Any) -> None:
    """Returns when it has written, having tried that while the island was full."""
    writes.append("waiting")
    while writes.items()[0] != "full":
        time.sleep(0.01)
    writes.append("written")


class Writer:
    @paxos_ray.workflow
    async def write(self, kind: str) -> None:
        def work(writes: Any) -> None:
            write_when_full(writes)
            paxos_ray.context().emit("done")

        writes = paxos_ray.context().island.list(kind)
        function = ray.remote(num_cpus=0)(write_when_full).remote if kind == "task" else work
        await paxos_ray.step.options(detached=kind == "detached")(function, writes)


@pytest.mark.slow
def test_steps_and_their_tasks_wait_for_space(name: str) -> None:
    island = paxos_ray.launch(name, 1)
    writers = island.actors("writers", Writer, hosts=1)
    runs = {kind: writers[kind].write.start(kind) for kind in ("thread", "detached", "task")}
    until(lambda: all(island.list(kind).items() for kind in runs))
    island.map("ballast").put("a", bytes(2 * QUOTA))
    island.set_quota(QUOTA)
    await_status(island, lambda status: status.full)
    for kind in runs:
        island.list(kind).set(0, "full")
    time.sleep(2)  # for their writes to be refused
    assert [run.status().state for run in runs.values()] == 3 * ["running"]
    island.set_quota(None)
    for kind, run in runs.items():
        run.result(SOON_S)
        assert island.list(kind).items() == ["full", "written"]
        assert run.status().outputs == (kind != "task")
