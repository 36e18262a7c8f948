"""A citizen that is busy for long is not replaced, and causes no election."""

import ctypes
import os
import signal
import uuid
from collections.abc import Iterator

import pytest

from paxos_ray import Island, launch, replicated
from paxos_ray.wire.settings import Settings
from tests.support.soon import SOON_S, until
from tests.support.suspend import suspend

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

TIMEOUT_S = Settings().timeout_ms / 1000


@replicated
class Work:
    """Long work: calls into C that hold the interpreter, so that no other thread runs."""

    def hold(self, seconds: float, times: int) -> int:
        return sum(ctypes.PyDLL(None).usleep(int(seconds * 1e6)) == 0 for _ in range(times))


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    name = f"held-{uuid.uuid4().hex[:8]}"
    island = launch(name, audit_s=0)
    island.settled()
    yield island
    island.shutdown()


def test_no_citizen_is_replaced_while_all_are_busy(island: Island) -> None:
    work = island.deploy("work", Work)
    before = island.government()
    for times in (1, 8):
        assert work.hold(1.5 * TIMEOUT_S / times, times, timeout_s=SOON_S) == times
    assert island.counter("after").increment() == 1
    assert island.government() == before


def test_a_leader_whose_process_is_stopped_loses_its_leadership(island: Island) -> None:
    before = island.government()
    leader = before.citizens[before.leader].properties["pid"]
    suspend(leader)
    try:
        assert island.counter("stopped").increment() == 1
        assert island.government().leader != before.leader
    finally:
        os.kill(leader, signal.SIGCONT)
    until(lambda: island.counter("stopped").increment() > 1)
