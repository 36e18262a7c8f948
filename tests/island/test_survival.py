"""An island survives: processes are killed under load, and the island grows and shrinks."""

import os
import signal
import threading
import uuid
from collections.abc import Iterator

import pytest

from paxos_ray import Counter, Island, IslandStatus, Superseded, launch
from tests.island.load import Load, kill
from tests.machines.users import Reminders
from tests.support.soon import SOON_S, await_status, is_whole, until
from tests.support.suspend import suspend

pytestmark = pytest.mark.usefixtures("cluster")


def agree(island: Island, citizens: int) -> None:
    status = island.settled(timeout_s=SOON_S)
    assert len(status.citizens) == citizens
    assert len({citizen.digest for citizen in status.citizens}) == 1


@pytest.fixture(scope="module")
def lasting(cluster: str) -> Iterator[Island]:
    """One island for all tests in this file, since a process takes long to start."""
    island = launch(f"lasting-{uuid.uuid4().hex[:8]}")
    yield island
    island.shutdown()


@pytest.fixture
def island(lasting: Island) -> Island:
    """The island of this file, once it is whole again."""
    await_status(lasting, lambda status: is_whole(status) and len(status.citizens) == 3)
    return lasting


@pytest.fixture
def counter(island: Island) -> Counter:
    return island.counter(uuid.uuid4().hex)


def test_the_leader_is_killed_again_and_again(island: Island, counter: Counter) -> None:
    with Load(counter).under_way() as load:
        for _ in range(2):
            status = await_status(island, is_whole)
            kill(status.leader_pid)
            load.progress()
            assert await_status(island, is_whole).leader_pid != status.leader_pid
    agree(island, 3)


@pytest.mark.slow
def test_timers_call_once_though_the_leader_is_killed(island: Island) -> None:
    name, asked = uuid.uuid4().hex, range(0, 3_000, 20)
    reminders = island.deploy(name, Reminders)
    calls = [reminders.set.remote(ms, ms) for ms in asked]
    assert len({call.result(SOON_S) for call in calls}) == len(asked)
    kill(island.status(timeout_s=SOON_S).leader_pid)
    fired = until(lambda: len(found := reminders.read()) >= len(asked) and found)
    assert sorted(what for _, what in fired) == [*asked]
    await_status(island, is_whole)
    agree(island, 3)
    assert reminders.read() == fired
    island.retire(name)


def test_the_coordinator_is_killed(island: Island, counter: Counter) -> None:
    elected = 0
    with Load(counter).under_way() as load:
        for _ in range(3):
            status = await_status(island, is_whole)
            kill(status.coordinator_pid)
            load.progress()
            after = await_status(island, is_whole)
            assert after.coordinator_pid != status.coordinator_pid
            elected += after.leader_pid != status.leader_pid
            if not elected:
                break
    assert elected < 3, "that costs no election, unless the machine is slow just then"
    agree(island, 3)


@pytest.mark.slow
def test_leader_and_coordinator_are_killed_simultaneously(island: Island, counter: Counter) -> None:
    with Load(counter).under_way() as load:
        status = await_status(island, is_whole)
        kill(status.coordinator_pid)
        kill(status.leader_pid)
        load.progress()
    agree(island, 3)


@pytest.mark.slow
@pytest.mark.parametrize("seat", ["majority", "minority"])
def test_a_dead_citizen_is_replaced_automatically(
    island: Island, counter: Counter, seat: str
) -> None:
    counter.increment(5, timeout_s=SOON_S)
    (victim,) = [each for each in island.status().citizens if each.seat == seat]
    kill(victim.pid)
    counter.increment(1, timeout_s=SOON_S)

    def is_replaced(status: IslandStatus) -> bool:
        return is_whole(status) and victim.id not in [each.id for each in status.citizens]

    await_status(island, is_replaced)
    assert counter.value(timeout_s=SOON_S) == 6
    agree(island, 3)


@pytest.mark.slow
def test_the_leader_is_killed_while_it_grows(island: Island, counter: Counter) -> None:
    with Load(counter).under_way() as load:
        growing = threading.Thread(target=island.scale, args=(5,))
        growing.start()
        await_status(island, lambda status: len(status.citizens) > 3)
        kill(island.status(timeout_s=SOON_S).leader_pid)
        load.progress()
        growing.join(SOON_S)
        await_status(island, is_whole)
    agree(island, 5)
    island.scale(3)


@pytest.mark.slow
def test_a_leader_that_hangs_is_replaced(island: Island, counter: Counter) -> None:
    counter.increment(1, timeout_s=SOON_S)
    pid = island.status().leader_pid
    assert pid is not None
    suspend(pid)
    try:
        counter.increment(1, timeout_s=SOON_S)
        await_status(island, lambda status: is_whole(status) and status.leader_pid != pid)
        assert counter.value(timeout_s=SOON_S) == 2
    finally:
        try:
            os.kill(pid, signal.SIGCONT)
        except ProcessLookupError:  # it was replaced and stopped
            pass
    agree(island, 3)


@pytest.mark.slow
def test_the_latest_target_size_counts(island: Island) -> None:
    errors: list[Exception] = []

    def grow() -> None:
        try:
            island.scale(7)
        except Superseded as superseded:
            errors.append(superseded)

    growing = threading.Thread(target=grow)
    growing.start()
    await_status(island, lambda status: status.population == 7)
    island.scale(3)
    growing.join(SOON_S)
    assert "set the target to 3 citizens" in str(errors[0])
    agree(island, 3)
