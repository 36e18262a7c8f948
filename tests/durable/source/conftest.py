import pytest

from paxos_ray.durable.deploy import deploying


@pytest.fixture
def without_trial(monkeypatch):
    monkeypatch.setattr(deploying, "check_second_import", lambda *_: None)  # it takes seconds
