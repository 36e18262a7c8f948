"""Fixtures for the tests of workloads."""

import pytest

from paxos_ray.durable.host.runs.run_starts import RunStarts
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.machines.level import LEVEL, Feature


@pytest.fixture
def separate_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hosts read an actor and its run one after the other, as when a seed has found its bug."""
    monkeypatch.setattr(Feature, "FEWER_READS", LEVEL + 1)
    monkeypatch.setattr(Feature, "EARLY_ACTIVATIONS", LEVEL + 1)
    monkeypatch.setattr(RunStarts, "can_look_ahead", lambda *_: False)
    monkeypatch.setattr(StoreClient, "load_admission", lambda _: None)
