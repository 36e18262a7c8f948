"""Commands find the Ray cluster that they connect to, and tasks run on it."""

import os
import socket
import time
from typing import Any

import pytest
from ray.exceptions import RayError

from paxos_ray import NoCluster, Task, TaskFailed, TimedOut, UnknownObject, start
from paxos_ray.cli import cluster


@pytest.fixture
def unconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pretend that this process is not connected to the cluster that the tests share."""
    monkeypatch.setattr("ray.is_initialized", lambda: False)


@pytest.fixture
def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


@pytest.mark.usefixtures("unconnected")
@pytest.mark.parametrize("scheme", ["", "ray://"])
def test_an_address_without_a_cluster(free_port: int, scheme: str) -> None:
    address = f"{scheme}127.0.0.1:{free_port}"
    with pytest.raises(NoCluster, match="ray start --head"), cluster.running(address):
        pass


@pytest.mark.slow
@pytest.mark.usefixtures("unconnected")
@pytest.mark.parametrize(
    "arguments",
    [
        ["status", "harbour"],
        ["launch", "harbour"],
        ["scale", "harbour", "5"],
        ["shutdown", "harbour"],
        ["counter", "value", "harbour", "ships"],
        ["counter", "increment", "harbour", "ships", "-3"],
        ["demo"],
    ],
)
def test_every_command_exits_with_3_without_a_cluster(
    program: Any, free_port: int, arguments: list[str]
) -> None:
    address = f"127.0.0.1:{free_port}"
    ran = program(*arguments, "--address", address)
    assert ran.code == 3
    assert ran.out == ""
    assert ran.err.startswith(f"paxos-ray: no Ray cluster at {address}: ")


@pytest.mark.usefixtures("unconnected")
def test_the_cluster_can_be_given_by_the_environment(
    monkeypatch: pytest.MonkeyPatch, free_port: int
) -> None:
    assert not cluster.is_named(None)
    monkeypatch.setenv("RAY_ADDRESS", f"127.0.0.1:{free_port}")
    assert cluster.is_named(None)
    with pytest.raises(NoCluster, match=str(free_port)), cluster.running(None):
        pass


TWO = {"10.0.0.1:6379": False, "10.0.0.2:6380": True}


@pytest.mark.usefixtures("unconnected")
@pytest.mark.parametrize(
    "arguments",
    [["status"], ["launch", "harbour"], ["shutdown", "harbour"], ["log", "harbour"]],
    ids=lambda arguments: arguments[0],
)
@pytest.mark.parametrize("address", [(), ("--address", "auto")])
def test_with_several_clusters_the_user_must_choose(
    program: Any, monkeypatch: pytest.MonkeyPatch, arguments: list[str], address: tuple[str, ...]
) -> None:
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr("paxos_ray.cli.cluster.local_clusters", lambda: TWO)
    ran = program(*arguments, *address)
    assert (ran.code, ran.out) == (3, "")
    assert ran.err.startswith("paxos-ray: 2 Ray clusters are running on this machine: choose one")
    assert ", ".join(TWO) in ran.err


@pytest.mark.parametrize(
    ("address", "variable", "chosen", "token"),
    [
        ("10.0.0.1:6379", None, "10.0.0.1:6379", False),
        ("10.0.0.1:6379", "10.0.0.2:6380", "10.0.0.1:6379", False),
        (None, "10.0.0.2:6380", "10.0.0.2:6380", True),
        ("auto", "10.0.0.2:6380", "10.0.0.2:6380", True),
        ("localhost:6380", None, "10.0.0.2:6380", True),
        ("127.0.0.1:1", None, "127.0.0.1:1", False),
        ("ray://head:10001", None, "ray://head:10001", False),
    ],
)
def test_the_given_cluster_is_chosen_with_its_authentication_mode(
    monkeypatch: pytest.MonkeyPatch,
    address: str | None,
    variable: str | None,
    chosen: str,
    token: bool,
) -> None:
    environment = {} if variable is None else {"RAY_ADDRESS": variable}
    monkeypatch.setattr("os.environ", environment)
    monkeypatch.setattr("paxos_ray.cli.cluster.local_clusters", lambda: TWO)
    assert cluster._choose(address) == chosen
    assert environment.get("RAY_AUTH_MODE") == ("token" if token else None)


@pytest.mark.parametrize(
    ("local", "address", "available"),
    [
        ({}, None, False),
        ({"10.0.0.1:6379": False}, None, True),
        ({"10.0.0.1:6379": False}, "local", False),
        ({}, "10.0.0.1:6379", True),
    ],
)
def test_launch_uses_the_cluster_that_all_commands_use(
    monkeypatch: pytest.MonkeyPatch, local: dict[str, bool], address: str | None, available: bool
) -> None:
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr("paxos_ray.cli.cluster.local_clusters", lambda: local)
    assert cluster.is_available(address) == available


def test_only_launch_and_demo_can_start_a_local_ray(program: Any) -> None:
    ran = program("status", "--address", "local")
    assert (ran.code, "launch and demo" in ran.err) == (2, True)


def _divide(a: int, b: int) -> tuple[int, int]:
    return divmod(a, b)


def _slow() -> None:
    time.sleep(30)


def _fails() -> None:
    raise UnknownObject("of a task")


def _dies() -> None:
    os.kill(os.getpid(), 9)


def test_a_ray_error_without_a_message_is_reported_by_its_name(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def get(*_: object, timeout: float | None) -> None:
        raise RayError

    monkeypatch.setattr("ray.get", get)
    with pytest.raises(TaskFailed, match="RayError"):
        Task[None](None).result()


@pytest.mark.usefixtures("cluster")
class TestTasks:
    """Functions run on the cluster."""

    def test_the_result_is_returned(self) -> None:
        task = start(_divide, 17, 5, num_cpus=0)
        assert task.result(timeout_s=60) == (3, 2)
        assert task.ready()

    def test_the_error_is_raised(self) -> None:
        with pytest.raises(UnknownObject, match="of a task"):
            start(_fails, num_cpus=0).result(timeout_s=60)

    def test_a_slow_task_times_out(self) -> None:
        task = start(_slow, num_cpus=0)
        with pytest.raises(TimedOut, match="it is still running"):
            task.result(timeout_s=0.1)
        assert not task.ready()

    def test_a_task_whose_process_dies(self) -> None:
        with pytest.raises(TaskFailed):
            start(_dies, num_cpus=0).result(timeout_s=60)
