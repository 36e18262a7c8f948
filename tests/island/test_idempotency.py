"""Idempotency keys on Ray: with retried tasks, a killed leader and a backup."""

import os
import signal
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
import ray

import paxos_ray
from paxos_ray import Island, launch, restore
from tests.support.soon import SOON_S, await_status, is_whole, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.NotStored"),
]


def test_a_retried_task_counts_once_whatever_happens_to_the_island(
    name: str, tmp_path: Path
) -> None:
    class Line:
        def __init__(self, tags: set[str]) -> None:
            self.tags = tags

    @paxos_ray.replicated
    class Ledger:
        def __init__(self) -> None:
            self.ballast = bytes(range(256)) * 512  # so that its calls are in a journal
            self.lines: list[Line] = []

        def book(self, line: Line) -> tuple[int, Line]:
            self.lines.append(line)
            return len(self.lines), line

    def sell(island: Island, die_unless: Path | None = None) -> Any:
        total = island.counter("sold").increment.options(idempotency_key="order")(3)
        book = island.get("ledger").book.options(idempotency_key="order")
        count, line = book(Line({"red", "green", "blue", "black"}))
        if die_unless is not None and not die_unless.exists():
            die_unless.touch()
            os.kill(os.getpid(), signal.SIGKILL)
        return total, count, len(line.tags)

    island = launch(name, storage=tmp_path / "islands")
    assert island.deploy("ledger", Ledger).book(Line(set()))[0] == 1
    task = ray.remote(sell).options(num_cpus=0).remote(island, tmp_path / "died")
    assert ray.get(task, timeout=SOON_S) == (3, 2, 4)
    assert (tmp_path / "died").exists()

    leader_pid = await_status(island, is_whole).leader_pid
    assert leader_pid is not None
    os.kill(leader_pid, signal.SIGKILL)
    assert sell(island) == (3, 2, 4)
    await_status(island, lambda status: is_whole(status) and status.leader_pid != leader_pid)
    assert len({each.digest for each in island.settled(timeout_s=SOON_S).citizens}) == 1

    island.backup(tmp_path / "backup")
    island.shutdown()
    with pytest.warns(paxos_ray.FewCitizens):
        restored = restore(f"{name}-restored", tmp_path / "backup", citizens=1)
    assert sell(restored) == (3, 2, 4)
    assert restored.counter("sold").increment() == 4


def test_only_the_quota_bounds_keys_until_the_island_loses_its_storage(
    name: str, tmp_path: Path
) -> None:
    class Echo:
        def echo(self, value: int) -> int:
            return value

    def is_refused(call: Any) -> bool:
        try:
            call.options(idempotency_key=uuid4().hex)(1)
        except paxos_ray.IslandFull:
            return True
        return False

    with pytest.warns(paxos_ray.FewCitizens):
        island = launch(name, citizens=1, storage=tmp_path / "islands")
    echo = island.actors("echoes", Echo, hosts=1)["a"].echo
    increment = island.counter("sold").increment
    assert echo.options(idempotency_key="known")(7) == 7
    assert not is_refused(increment)
    island.set_quota(1)
    until(lambda: is_refused(increment))
    assert is_refused(echo)
    assert echo.options(idempotency_key="known")(7) == echo(7) == 7

    island.backup(tmp_path / "backup")
    island.shutdown()
    with pytest.warns(paxos_ray.FewCitizens):
        restored = restore(f"{name}-restored", tmp_path / "backup", citizens=1)
    assert not is_refused(restored.counter("sold").increment)
    with pytest.raises(paxos_ray.IslandFull):
        restored.list("lines").append(1)
