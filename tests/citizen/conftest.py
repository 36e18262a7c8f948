"""A citizen in the process of the test."""

import pytest

from tests.citizen.only_voter import OnlyVoter, do_without_ray
from tests.support.soon import SOON_S


@pytest.fixture
def voter(tmp_path, monkeypatch):
    do_without_ray(monkeypatch)
    started = []
    yield OnlyVoter(tmp_path / "files", started)
    for each in started:
        if not each.state.has_ended:
            each.state.state_file.maintain(None).result(SOON_S)
