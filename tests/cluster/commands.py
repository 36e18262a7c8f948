"""Runs `paxos-ray` and Ray commands on the test cluster's head."""

import subprocess
import sys
from pathlib import Path

from tests.cluster.nodes import HEAD, Cluster


def paxos_ray(nodes: Cluster, *arguments: str, package: Path | None = None) -> str:
    """Run `paxos-ray` on the head, and return its output. See `python`."""
    return python(nodes, "-m", "paxos_ray.cli", *arguments, package=package)


def python(nodes: Cluster, *arguments: str, package: Path | None = None) -> str:
    """Run Python on the head, optionally with the release in the directory `package`."""
    line = [*nodes.inside(HEAD), sys.executable, *arguments]
    environment = {**nodes.environment, "COLUMNS": "200"}
    if package is not None:
        line = [*nodes.inside(HEAD), "env", "-C", str(package.parent), sys.executable, *arguments]
        environment["PYTHONPATH"] = str(package)
    ran = subprocess.run(line, env=environment, capture_output=True, text=True, timeout=150)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


def drain(nodes: Cluster, node: str) -> None:
    """Ask Ray to drain a node, with a ten-minute deadline."""
    reason = ["--reason", "DRAIN_NODE_REASON_PREEMPTION", "--reason-message", "test"]
    line = [*nodes.inside(HEAD), sys.executable, "-m", "ray.scripts.scripts", "drain-node"]
    line += ["--node-id", node, *reason, "--deadline-remaining-seconds", "600"]
    ran = subprocess.run(line, env=nodes.environment, capture_output=True, text=True, timeout=60)
    assert ran.returncode == 0, ran.stderr
