"""A program with this release backs up an island of the oldest release that is served."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released.installed import SERVED, Packages, old_and_new

pytestmark = [pytest.mark.slow, pytest.mark.ray]

PIDS = "sorted(each.pid for each in island.status().citizens)"


def test_a_backup_has_the_large_values_and_stops_no_citizen(tmp_path: Path) -> None:
    with old_and_new(Packages(tmp_path, SERVED)) as (old, new):
        old.ask("str(island := paxos_ray.launch('shop', 3, progress=False))")
        old.ask("island.large_map('models').put('v1', 'weights')")
        pids = old.ask(PIDS)
        new.ask(f"paxos_ray.attach('shop').backup({str(tmp_path / 'backup')!r}).size")
        assert len(list((tmp_path / "backup.values").iterdir())) == 1
        assert old.ask(PIDS) == pids
