import pytest

from paxos_ray.durable.deploy import plans
from tests.durable.source.versions import install  # noqa: F401 - a fixture


@pytest.fixture
def without_trial(monkeypatch):
    monkeypatch.setattr(plans, "check_second_import", lambda *_: None)  # it takes seconds
