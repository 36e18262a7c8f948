"""The recorded interval of a call is never shorter than the real one."""

import time
from collections.abc import Callable

from paxos_ray.chaos.client import CheckerClock
from paxos_ray.chaos.ray_support import ClockReading

S = 1_000_000_000


def machine(boot: str, offset_ns: int) -> Callable[[], ClockReading]:
    return lambda: ClockReading(time.monotonic_ns() + offset_ns, boot)


def test_on_one_machine_its_own_clock_is_used() -> None:
    clock = CheckerClock.compare(machine("one", 0), machine("one", 0))
    before = time.monotonic_ns()
    early, late = clock.early(), clock.late()
    assert before <= early <= late <= time.monotonic_ns()


def test_the_time_of_another_machine_is_within_bounds() -> None:
    for offset in (-1000 * S, 7 * S):
        clock = CheckerClock.compare(machine("there", offset), machine("here", 0))
        early = clock.early()
        there = time.monotonic_ns() + offset
        late = clock.late()
        assert early < there < late
        assert late - early < S


def test_machines_without_a_boot_id_count_as_different() -> None:
    clock = CheckerClock.compare(machine("", 5 * S), machine("", 0))
    assert clock.early() - time.monotonic_ns() > 4 * S
