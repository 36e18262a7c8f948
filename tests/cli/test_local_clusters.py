"""Finding the Ray clusters of a machine by its processes."""

import os
from pathlib import Path

import pytest

from paxos_ray import system
from paxos_ray.cli.cluster import local_clusters
from tests.support.without_linux import hide_linux


@pytest.fixture
def processes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory in place of `/proc`."""
    monkeypatch.setattr("paxos_ray.system.PROC", tmp_path)
    return tmp_path


def add(
    processes: Path, pid: str, program: str, address: str, mode: str = "", net: str = "net:[1]"
) -> None:
    process = processes / pid
    (process / "ns").mkdir(parents=True)
    arguments = [
        program,
        "--node_id=ab",
        f"--python_worker_command=python --gcs-address={address} x",
    ]
    (process / "cmdline").write_bytes("\0".join(arguments).encode() + b"\0")
    (process / "environ").write_bytes(f"HOME=/\0RAY_AUTH_MODE={mode}\0".encode())
    os.symlink(net, process / "ns" / "net")


def test_each_cluster_with_a_node_here(processes: Path) -> None:
    add(processes, "self", "/usr/bin/python", "10.0.0.9:1")
    add(processes, "10", "/ray/core/src/ray/raylet/raylet", "10.0.0.2:6379", "token")
    add(processes, "11", "/ray/core/src/ray/raylet/raylet", "10.0.0.2:6379")
    add(processes, "12", "/ray/core/src/ray/raylet/raylet", "10.0.0.1:6379", "disabled")
    add(processes, "13", "/usr/bin/python", "10.0.0.3:6379")
    add(processes, "14", "/ray/core/src/ray/raylet/raylet", "10.0.0.4:6379", net="net:[2]")
    add(processes, "16", "/My Files/ray/raylet", "10.0.0.5:6379")
    add(processes, "17", "/bin/sh -c /ray/raylet", "10.0.0.6:6379")
    (processes / "15").mkdir()  # a process that is ending
    assert local_clusters() == {
        "10.0.0.1:6379": False,
        "10.0.0.2:6379": True,
        "10.0.0.5:6379": False,
    }


def test_a_process_of_another_user_counts(processes: Path) -> None:
    add(processes, "self", "/usr/bin/python", "10.0.0.9:1")
    add(processes, "10", "/ray/raylet", "10.0.0.2:6379", "token")
    (processes / "10" / "ns" / "net").unlink()
    (processes / "10" / "environ").unlink()
    assert local_clusters() == {"10.0.0.2:6379": False}


@pytest.mark.slow
def test_the_cluster_of_these_tests(cluster: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Ray's processes look as expected, in `/proc` and to `ps`."""
    needs_token = local_clusters()[cluster]
    hide_linux(system, monkeypatch.setattr, monkeypatch.delattr)
    assert local_clusters()[cluster] == needs_token
