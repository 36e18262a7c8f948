"""A stored citizen returns after more was written than the others keep in memory."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, Signals

import pytest
import ray

from paxos_ray import CitizenStatus, Island, Limits, launch
from paxos_ray.transport.ray_calls import named
from paxos_ray.wire.settings import CITIZEN
from tests.island.ledgers import TINY, launch_filled
from tests.island.stored_files import files
from tests.support.soon import SOON_S, attempts, await_status, is_whole

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
]


@pytest.fixture
def secret(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PAXOS_RAY_SECRET", "the entries are signed with this secret")


@pytest.fixture
def large(secret: None, name: str, tmp_path: Path) -> Island:
    """An island whose citizens keep 0.4 MB of the log in memory, and 3 MB on disk."""
    island = launch(name, storage=tmp_path)
    write(island, 30, 10**6)
    island.settled(SOON_S)
    island.shutdown()  # so each has the whole state in its checkpoint
    pad(tmp_path, name)
    return launch(name, storage=tmp_path, limits=Limits(log_bytes=1 << 20))


def pad(storage: Path, name: str) -> None:
    """Add sparse files: the coordinator treats an absent voter as if its state had their size."""
    for file in files(storage, name):
        with Path(f"{file}-padding").open("wb") as padding:
            padding.truncate(10**10)


def write(island: Island, count: int, size: int = 100_000) -> None:
    for key in range(count):
        island.map("values").put(str(key), os.urandom(size), timeout_s=SOON_S)


@contextmanager
def frozen(citizen: CitizenStatus, ended_by: Signals = SIGCONT) -> Iterator[None]:
    assert citizen.pid is not None
    os.kill(citizen.pid, SIGSTOP)
    try:
        yield
    finally:
        os.kill(citizen.pid, ended_by)


def has_copied_the_state(island: Island, before: CitizenStatus) -> bool:
    """Wait until all have the same state. A copy restarts the citizen's log stream."""
    for _ in attempts():  # the hosts of durable actors write by themselves
        island.settled(SOON_S)
        citizens = {citizen.id: citizen for citizen in island.status(digests=True).citizens}
        if len({citizen.digest for citizen in citizens.values()}) == 1:
            break
    return citizens[before.id].stream_from > before.top


def test_it_reads_the_log_while_that_is_kept_and_else_copies_the_state(large: Island) -> None:
    for ended_by, count, copies in (SIGCONT, 20, False), (SIGKILL, 20, False), (SIGCONT, 50, True):
        *_, minority = await_status(large, is_whole).citizens
        with frozen(minority, ended_by):
            write(large, count)
        assert has_copied_the_state(large, minority) == copies


def test_it_is_started_again_and_votes_after_it_has_caught_up(large: Island) -> None:
    leader, _, minority = await_status(large, is_whole).citizens
    os.kill(minority.pid, SIGSTOP)
    write(large, 20)
    with frozen(leader):
        os.kill(minority.pid, SIGCONT)
        write(large, 1)
    assert not has_copied_the_state(large, minority)

    *_, minority = await_status(large, is_whole).citizens
    with frozen(minority, SIGKILL):
        write(large, 20)
        ray.kill(named(CITIZEN + minority.id, large.name))  # Ray gives it up, as with its node
    await_status(large, lambda status: minority.pid not in {each.pid for each in status.citizens})
    assert not has_copied_the_state(large, minority)


def test_with_state_files_one_catches_up_and_another_joins_during_writes(
    name: str, tmp_path: Path
) -> None:
    island, ledgers = launch_filled(name, tmp_path)
    for _ in range(2):
        ledgers.add(island, entry_bytes=400_000)
    island.settled(SOON_S)
    island.shutdown()
    pad(tmp_path, name)
    island = launch(name, storage=tmp_path, limits=replace(TINY, log_bytes=1 << 20))
    *_, minority = await_status(island, is_whole).citizens
    with frozen(minority, SIGKILL):
        ledgers.add(island, entry_bytes=40_000)
    assert not has_copied_the_state(island, minority)
    with ThreadPoolExecutor(1) as pool:
        scaled = pool.submit(island.scale, 4)
        while not scaled.done():
            ledgers.add(island, entry_bytes=100)
    scaled.result()
    assert not has_copied_the_state(island, minority)
    assert not [event for event in island.events() if event.kind == "join_failed"]
