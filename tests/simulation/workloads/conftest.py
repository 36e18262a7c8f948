"""Fixtures for the tests of workloads."""

import pytest

from paxos_ray.machines.level import LEVEL, Feature


@pytest.fixture
def separate_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hosts read an actor and its run one after the other, as when a seed has found its bug."""
    monkeypatch.setattr(Feature, "FEWER_READS", LEVEL + 1)
    monkeypatch.setattr(Feature, "EARLY_ACTIVATIONS", LEVEL + 1)
