"""Measures how long clients wait when a multi-node cluster loses the leader or its node.

The nodes are network namespaces on this machine (`tests.cluster`). A client on the head node makes
sequential increments. The pause is the longest that any of them waits after the fault.
"""

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence

from rich.console import Console

import paxos_ray
from benchmarks.calm import spinning
from benchmarks.report import Report
from paxos_ray.coordinator.membership.relay_placement import HANDOVER_BURST
from paxos_ray.coordinator.relaying.failure_detector import WINDOW_S
from paxos_ray.wire.settings import DEPUTY_IDLE_TIMEOUT_S
from tests.cluster import work
from tests.cluster.client import Client
from tests.cluster.nodes import HEAD, Cluster

KINDS = ("killed", "frozen", "cut", "cut_new")
NODES = 5
CITIZENS = 3
# Faults per island. After more, leadership is slow to return to the coordinator's node.
EACH = HANDOVER_BURST - 1
AFTER = 25  # how many increments must be acknowledged after the fault
# A leader that returns sooner counts as slow, so its successor gets a longer timeout.
FROZEN_S = 1.0
PATIENCE_S = 60.0
NAME = "benchmark"

_times: list[tuple[float, float]] = []  # in the client: each increment's start and end
_stop = threading.Event()


def begin() -> None:
    """In the client, start making sequential increments until `pause_ms` is called."""
    _times.clear()
    _stop.clear()
    counter = paxos_ray.attach(NAME).counter(NAME)

    def run() -> None:
        while not _stop.is_set():
            started = time.monotonic()
            counter.increment.remote(1).result(timeout_s=PATIENCE_S)
            _times.append((started, time.monotonic()))

    threading.Thread(target=run, daemon=True).start()


def pause_ms(fault: float) -> float:
    """In the client, stop incrementing and return the longest wait after time `fault`, in ms."""
    deadline = time.monotonic() + PATIENCE_S
    while len([1 for _, end in list(_times) if end > fault]) < AFTER:
        if time.monotonic() > deadline:
            raise TimeoutError(f"no increments for {PATIENCE_S:g} s")
        time.sleep(0.01)
    _stop.set()
    return 1e3 * max(end - max(start, fault) for start, end in list(_times) if end > fault)


def measure(console: Console, kinds: Sequence[str], faults: int, busy: int, age_s: float) -> Report:
    """Inject each kind of fault `faults` times, while `busy` processes spin.

    `cut_new` partitions the leader's node `age_s` seconds after a launch.
    """
    report = Report()
    with Cluster.up(NODES) as cluster, spinning(busy):
        user = cluster.client(HEAD)
        governments = 0
        for kind in kinds:
            pauses: list[float] = []
            while len(pauses) < faults:
                cluster.restore()
                user.call(work.launch, NAME, CITIZENS)
                if kind == "cut_new":
                    pauses.append(_pause(cluster, user, _cut, age_s))
                else:
                    pauses += _settled_pauses(cluster, user, kind, min(EACH, faults - len(pauses)))
                listed = ", ".join(f"{pause:.0f}" for pause in pauses)
                load = os.getloadavg()[0]
                console.print(f"{kind}: {listed} ms (load average {load:.1f})", highlight=False)
                governments += len(user.call(work.status, NAME).governments)
                user.call(work.shutdown, NAME)
            report.figures[f"failover.{kind}_ms"] = pauses
        report.details["failover.governments"] = governments
    return report


def _settled_pauses(cluster: Cluster, user: Client, kind: str, faults: int) -> Iterator[float]:
    break_it = {"killed": _kill, "frozen": _freeze, "cut": _cut}[kind]
    user.call(begin)
    user.call(pause_ms, time.monotonic())  # now the client looks for the deputy
    time.sleep(0 if break_it is _kill else 2 * WINDOW_S)  # see `AnswerTimes`
    delay_s = DEPUTY_IDLE_TIMEOUT_S + 2 if break_it is _cut else 0.5  # until the deputy is idle
    for _ in range(faults):
        cluster.restore()
        yield _pause(cluster, user, break_it, delay_s)


def _pause(
    cluster: Cluster,
    user: Client,
    break_it: Callable[[Cluster, Client], Callable[[], None]],
    delay_s: float,
) -> float:
    user.call(work.await_status, NAME, work.is_near)
    user.call(begin)
    time.sleep(delay_s)
    mend = break_it(cluster, user)
    fault = time.monotonic()
    try:
        return user.call(pause_ms, fault)
    finally:
        mend()


def _leader(user: Client) -> paxos_ray.CitizenStatus:
    leader = user.call(work.status, NAME).leader
    assert leader is not None and leader.pid is not None
    return leader


def _kill(cluster: Cluster, user: Client) -> Callable[[], None]:
    pid = _leader(user).pid or 0
    os.kill(pid, signal.SIGKILL)
    return lambda: None


def _freeze(cluster: Cluster, user: Client) -> Callable[[], None]:
    pid = _leader(user).pid or 0
    os.kill(pid, signal.SIGSTOP)

    def thaw() -> None:
        time.sleep(FROZEN_S)
        os.kill(pid, signal.SIGCONT)

    return thaw


def _cut(cluster: Cluster, user: Client) -> Callable[[], None]:
    status = user.call(work.status, NAME)
    assert status.leader is not None
    cluster.network.cut(work.machine_of(status, status.leader.id))
    return cluster.network.heal
