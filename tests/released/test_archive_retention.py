"""Release 0.18 and this release continue each other's archives, with or without `keep_s`."""

import subprocess
import sys
from datetime import timedelta

import pytest

import paxos_ray
from tests.released.installed import unpacked

pytestmark = pytest.mark.slow

SELL = """
import sys, paxos_ray
assert paxos_ray.__version__ == "0.18.0"
island = paxos_ray.embed("shop", storage=sys.argv[1], archive=sys.argv[2], auto_restore=True)
print(island.counter("sold").increment())
island.shutdown()
"""


def test_the_releases_take_turns_on_one_archive(tmp_path, monkeypatch):
    archive = tmp_path / "archive"
    monkeypatch.setattr("paxos_ray.citizen.kept_level.LEVEL", 22)  # so that 0.18 can follow

    def sell_in_0_18(folder):
        command = [sys.executable, "-c", SELL, tmp_path / folder, archive]
        return int(subprocess.check_output(command, cwd=unpacked("0.18.0")))

    def sell(folder, **options):
        island = paxos_ray.embed(
            "shop", storage=tmp_path / folder, archive=archive, auto_restore=True, **options
        )
        result = island.counter("sold").increment(), island._running.server.settings.keep_s / 86_400
        island.shutdown()
        return result

    assert sell_in_0_18("first") == 1
    assert sell("second") == (2, 7)
    assert sell("second", keep=timedelta(days=90)) == (3, 90)
    assert sell_in_0_18("third") == 4
