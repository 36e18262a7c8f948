"""Short runs of `state_file_kills` and `slow_reads`. Each starts a Ray with patched workers."""

import os
import subprocess
import sys

import pytest

from tests.support.lean_ray import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.ray]


def run(program: str, *arguments: str) -> str:
    command = [sys.executable, "-m", f"tests.island.{program}", *arguments]
    environment = os.environ | {"WORKER_ORIGINS": "1"}  # the package is imported only once
    return subprocess.check_output(command, cwd=ROOT, env=environment, text=True)


def test_kills_in_conversions_checkpoints_and_copies_lose_nothing() -> None:
    assert "is exact" in run("state_file_kills", "1")


def test_slow_reads_cause_no_election() -> None:
    assert "no election" in run("slow_reads", "3", "--actors", "500")
