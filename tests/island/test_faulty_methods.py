"""On a real Ray: methods that call their island, never return, or need the time and an id."""

import os
import signal
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray import Island, NestedCall, launch
from tests.machines.classes.stamped_orders import Orders
from tests.support.soon import SOON_S, await_status, is_whole

pytestmark = pytest.mark.slow

LARGE = 2 << 20


@paxos_ray.replicated
class Faulty:
    def __init__(self, padding: int) -> None:
        self.padding = bytes(padding)
        self.created_at = paxos_ray.context().now

    def touch(self) -> None:
        pass

    def increment(self, counter: Any) -> None:
        counter.increment(1, timeout_s=SOON_S)

    def attach(self, name: str) -> None:
        paxos_ray.attach(name)

    def wait_for(self, path: Path) -> None:
        while not path.exists():
            time.sleep(0.02)

    @paxos_ray.query
    def pid(self) -> int:
        return os.getpid()


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    island = launch("faulty-methods", audit_s=0)
    yield island
    island.shutdown()


def deploy(island: Island, name: str, padding: int) -> Any:
    """Deploy an object. If it is large, wait until the leader has moved it to its own process."""
    faulty = island.deploy(name, Faulty, padding)
    faulty.touch(timeout_s=SOON_S)
    await_status(island, lambda status: (faulty.pid() != status.leader_pid) == bool(padding))
    return faulty


@pytest.mark.parametrize("padding", [0, LARGE])
def test_a_call_of_another_object_raises(island: Island, padding: int) -> None:
    faulty, sold = deploy(island, f"nested-{padding}", padding), island.counter("sold")
    with pytest.raises(NestedCall, match=r"Faulty\.increment"):
        faulty.increment(sold, timeout_s=SOON_S)
    with pytest.raises(NestedCall, match=r"Faulty\.attach"):
        faulty.attach(island.name, timeout_s=SOON_S)
    assert sold.value(timeout_s=SOON_S) == 0


def test_the_status_names_a_method_that_does_not_return(island: Island, tmp_path: Path) -> None:
    response = deploy(island, "waiting", LARGE).wait_for.remote(tmp_path / "go")
    try:
        status = await_status(island, lambda status: status.alarms)
    finally:
        (tmp_path / "go").touch()
    assert status.alarms[0].startswith("method Faulty.wait_for of 'waiting' has not returned for ")
    stuck = {(each.stuck_object, each.stuck_method) for each in status.citizens if each.stuck_s}
    assert stuck == {("waiting", "Faulty.wait_for")}
    response.result(SOON_S)
    await_status(island, lambda status: not status.alarms)


def test_the_time_is_right_after_a_failover_and_a_restore(
    island: Island, name: str, tmp_path: Path
) -> None:
    def place(orders: Any) -> Any:
        tolerance = timedelta(milliseconds=60)
        before = datetime.now(UTC)
        order = orders.place(timeout_s=SOON_S)
        assert before - tolerance <= order[0] <= datetime.now(UTC) + tolerance
        return order

    orders = island.deploy("orders", Orders)
    placed = [place(orders)]
    leader = await_status(island, is_whole).citizens[0]
    assert leader.pid is not None
    time.sleep(0.2)  # log time loses the time since the last entry
    os.kill(leader.pid, signal.SIGKILL)
    placed.append(place(orders))
    island.backup(tmp_path / "backup")
    lost = place(orders)
    restored = paxos_ray.restore(name, tmp_path / "backup").get("orders")
    assert restored.all(timeout_s=SOON_S) == placed
    assert place(restored)[1] != lost[1]


@paxos_ray.replicated
class Reader:
    def write(self, name: str) -> int:
        return self.read(name)

    @paxos_ray.query
    def read(self, name: str) -> int:
        return paxos_ray.attach(name).counter("sold").value(timeout_s=SOON_S)


@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_a_query_may_use_another_island(island: Island, name: str) -> None:
    """One citizen responds to it, and that island does not wait for this one."""
    launch(name, 1).counter("sold").increment(5)
    reader = island.deploy("reader", Reader)
    assert reader.read(name, timeout_s=SOON_S) == 5
    with pytest.raises(NestedCall):
        reader.read(island.name, timeout_s=SOON_S)
    with pytest.raises(NestedCall):
        reader.write(name, timeout_s=SOON_S)
