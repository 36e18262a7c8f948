"""A citizen tells a hanging disk from long work."""

import time

import pytest

from paxos_ray.citizen import pace
from paxos_ray.citizen.pace import SLOW_DISK_BYTES_PER_S, DiskWatch
from paxos_ray.storage import disk_waits
from paxos_ray.storage.disk_waits import on_disk
from paxos_ray.system.resources import thread_clock, thread_time_s


@pytest.mark.parametrize(
    ("computed_s", "step_s", "size", "overdue_s"),
    [(0, 0.1, 0, 3), (0.002, 0.1, 0, 0), (0, 0.1, 2 * SLOW_DISK_BYTES_PER_S, 1), (0, 60, 0, 6)],
    ids=["hangs", "a long scan", "a large write", "a stopped process"],
)
def test_only_time_without_progress_is_overdue(monkeypatch, computed_s, step_s, size, overdue_s):
    watch = DiskWatch()
    own = thread_clock()

    def sample():
        for number in range(31):
            monkeypatch.setattr(pace, "thread_time_s", {own: number * computed_s}.get)
            watch.sample(step_s)

    on_disk(sample, size=size)
    assert watch.overdue_s == pytest.approx(overdue_s)
    watch.sample(step_s)
    assert watch.overdue_s == 0


def test_a_failed_operation_no_longer_waits():
    with pytest.raises(ValueError, match="invalid"):
        on_disk(int, "")
    assert thread_clock() not in disk_waits.waiting


@pytest.mark.skipif(not hasattr(time, "pthread_getcpuclockid"), reason="the system does not tell")
def test_the_clock_of_a_thread_has_its_processor_time():
    assert time.thread_time() <= thread_time_s(thread_clock()) <= time.thread_time()
