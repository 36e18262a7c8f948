"""How the benchmark of large objects evaluates its measurements."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from paxos_ray.core import changes
from paxos_ray.core.government import Citizen, Government

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(Path(__file__).parents[2])  # the benchmarks are not installed
    from benchmarks.size.memory import of_family_mib
    from benchmarks.size.table import Row, report_of
    from benchmarks.size.witness import elections


def island() -> Government:
    """`a` is the leader, `b` the other member of the majority, and `c` the minority."""
    government = changes.found(Citizen(id="a", cookie="1"))
    for id in "bc":
        government = changes.arrive(government, Citizen(id=id, cookie="1"), acclimated=True)
    return changes.promote(government, ("b", "c"), "b")


def test_changes_by_a_leader_are_not_counted_as_elections() -> None:
    before = island()
    grown = changes.arrive(before, Citizen(id="d", cookie="1"))
    loaded = changes.acclimate(grown, "d")
    seated = changes.replace(loaded, "c", "d")
    left = changes.depart(seated, "c")
    assert elections([before, grown, loaded, seated, left], set()) == 0
    assert elections([left, changes.elect(left, 50, "b", "abd")], set()) == 1


@pytest.mark.parametrize(("gone", "count"), [("a", 0), ("b", 1), ("", 1)])
def test_a_leader_that_leaves_is_replaced_without_an_election(gone: str, count: int) -> None:
    before = island()
    assert elections([before, changes.exchange(before, "a", "c")], set(gone)) == count


def test_the_reelection_of_a_leader_counts_as_an_election() -> None:
    before = island()
    assert elections([before, changes.elect(before, 9, "a", "abc")], set("b")) == 1


def test_the_report_has_the_worst_value_of_all_steps() -> None:
    rows = [
        Row("map", 10, "replaced", wait_ms=5.0, elections=0, took_s=2.0, memory=1.5),
        Row("map", 100, "replaced", wait_ms=7.0, elections=2, took_s=9.0, memory=1.1),
        Row("map", 100, "deleted", trouble="TimedOut: no answer"),
    ]
    report = report_of(rows)
    assert report.figures == {
        "size.longest_wait_ms": 7.0,
        "size.elections": 2.0,
        "size.memory": 1.5,
        "size.replaced_s": 9.0,
        "size.replaced_growth": 4.5,
    }
    assert report.details["size.map.100.deleted.trouble"] == "TimedOut: no answer"


@pytest.mark.skipif(sys.platform != "linux", reason="the benchmark reads /proc")
def test_the_memory_of_a_process_includes_its_children() -> None:
    code = "held = b'x' * (100 << 20); print(flush=True); input()"
    before = of_family_mib(os.getpid())
    with subprocess.Popen(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as child:
        assert child.stdin is not None and child.stdout is not None
        child.stdout.readline()
        assert of_family_mib(os.getpid()) > before + 95
        child.stdin.write(b"\n")
