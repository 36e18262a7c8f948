import pytest

from paxos_ray.durable.source import second_import
from tests.durable.source.versions import install  # noqa: F401 - a fixture


@pytest.fixture
def without_trial(monkeypatch):
    monkeypatch.setattr(second_import, "check_second_import", lambda *_: None)  # it takes seconds
