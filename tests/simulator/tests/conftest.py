"""Fixtures for the tests of the simulator."""

from collections.abc import Callable
from pathlib import Path

import pytest

from paxos_ray.durable.host.runs.run_starts import RunStarts
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.machines.level import LEVEL, Feature
from tests.cli.captured import RunResult, run_captured
from tests.simulator.commands import main


@pytest.fixture
def separate_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hosts read an actor and its run one after the other, as when a seed has found its bug."""
    monkeypatch.setattr(Feature, "FEWER_READS", LEVEL + 1)
    monkeypatch.setattr(Feature, "EARLY_ACTIVATIONS", LEVEL + 1)
    monkeypatch.setattr(RunStarts, "can_look_ahead", lambda *_: False)
    monkeypatch.setattr(StoreClient, "load_admission", lambda _: None)


@pytest.fixture
def program(capsys: pytest.CaptureFixture[str]) -> Callable[..., RunResult]:
    """A function that runs `python -m tests.simulator` with the given arguments."""
    return lambda *arguments: run_captured(main, arguments, capsys)


@pytest.fixture(autouse=True)
def importable_in_workers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a swarm's processes import `tests`, which pytest imports without `sys.path`."""
    monkeypatch.syspath_prepend(Path(__file__).parents[3])
