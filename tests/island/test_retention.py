"""The unit of an archive's retention period."""

from datetime import timedelta
from pathlib import Path

import pytest

from paxos_ray import InvalidArgument, ShortRetention, launch
from paxos_ray.island.launcher import Launcher


@pytest.fixture(autouse=True)
def returns_the_period(monkeypatch: pytest.MonkeyPatch) -> None:
    """`launch` starts nothing, and returns the island's `keep_s`."""
    monkeypatch.setattr(Launcher, "run", lambda self, **_: self.settings.keep_s)
    monkeypatch.setattr("paxos_ray.island.archives.options.CONTAINER", ())


@pytest.mark.parametrize("keep", [90, 86_399.5])
def test_a_bare_number_below_a_day_warns_and_means_seconds(tmp_path: Path, keep: float) -> None:
    with pytest.warns(ShortRetention, match=rf"timedelta\(days={keep}\)") as warned:
        assert launch("shop", archive=tmp_path, keep=keep) == keep
    assert [warning.filename for warning in warned] == [__file__]


def test_other_periods_do_not_warn(tmp_path: Path) -> None:
    assert launch("shop", archive=tmp_path, keep=timedelta(seconds=90)) == 90
    assert launch("shop", archive=tmp_path, keep=86_400) == 86_400
    assert launch("shop", keep=90) == 90


def test_the_error_for_a_small_number_names_its_unit(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="means seconds"):
        launch("shop", archive=tmp_path, keep=30)
