"""Only processes of Ray actors are killed, and lost nodes are started again."""

import signal
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from paxos_ray.chaos import kill, target
from paxos_ray.chaos.errors import FaultSkipped
from tests.support.clocks import time_with


def started(title: str) -> subprocess.Popen[bytes]:
    process = subprocess.Popen([title, "60"], executable="/bin/sleep")
    while not Path(f"/proc/{process.pid}/cmdline").read_bytes():
        assert process.poll() is None  # its title is not set yet
    return process


def test_an_actor_is_killed_and_an_exited_process_is_ignored() -> None:
    with started("ray::Citizen") as process:
        kill(process.pid)
        assert process.wait(60) == -signal.SIGKILL
    kill(process.pid)


def test_other_processes_are_not_killed() -> None:
    with started("sleep") as process:
        try:
            with pytest.raises(FaultSkipped, match="no longer a Ray actor"):
                kill(process.pid)
            assert process.poll() is None
        finally:
            process.kill()


class Driver:
    def __init__(self) -> None:
        self.started: list[str] = []

    def start(self, address: str) -> None:
        self.started.append(address)


def test_a_node_is_started_again_each_time_it_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    """While it is starting, it is left alone, as a busy machine may need a minute for that."""
    now, living = [1000.0], {"10.0.0.1"}
    monkeypatch.setattr(target, "time", time_with(monotonic=lambda: now[0]))
    monkeypatch.setattr(target, "nodes", lambda: [SimpleNamespace(address=a) for a in living])
    instance = target.Target.__new__(target.Target)
    instance.driver, instance._started = Driver(), {}  # type: ignore[assignment]
    instance.breakable = ["10.0.0.1", "10.0.0.2"]
    missed: dict[str, float] = {}

    def after(seconds: float) -> list[str]:
        now[0] += seconds
        gone = instance._restart_dead_nodes(missed)
        return instance.driver.started if gone else []  # type: ignore[union-attr]

    assert [len(after(s)) for s in (0, 2, 2, 20, 20)] == [0, 0, 1, 1, 1]
    living.add("10.0.0.2")
    assert after(1) == []
    living.remove("10.0.0.2")
    assert [len(after(s)) for s in (1, 4)] == [1, 2]
