"""Connecting to a Ray cluster that rejected this process: the error says why, and what to do."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import ray

pytestmark = pytest.mark.slow

CONNECT = """
import sys
import ray
from paxos_ray import NoCluster, connected

ray.__version__ = sys.argv[2]
try:
    with connected(sys.argv[1]):
        print("connected")
except NoCluster as error:
    print(error)
"""
CONNECTED = "connected\n"


def connect(address: str, version: str = ray.__version__, **environment: str) -> str:
    """The output of a new process with that version of Ray when it connects to `address`."""
    ran = subprocess.run(
        [sys.executable, "-c", CONNECT, address, version],
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
        check=True,
    )
    return ran.stdout


def test_another_version_of_ray(cluster: str) -> None:
    assert connect(cluster) == CONNECTED
    output = connect(cluster, "2.0.0")
    assert output.startswith(f"the Ray cluster at {cluster} runs different versions: ")
    assert ray.__version__ in output and "2.0.0" in output
    assert "the same versions of Ray and Python" in output
    assert "ray start" not in output and "token" not in output


def test_no_token(cluster: str, tmp_path: Path) -> None:
    output = connect(cluster, HOME=str(tmp_path), RAY_AUTH_MODE="token")
    assert output.startswith(f"the Ray cluster at {cluster} rejected this process: ")
    assert "~/.ray/auth_token" in output
    assert "ray start" not in output


def test_a_wrong_token(cluster: str) -> None:
    output = connect(cluster, RAY_AUTH_MODE="token", RAY_AUTH_TOKEN="of-another-cluster")
    assert cluster in output
    assert "~/.ray/auth_token" in output
    assert "ray start" not in output
