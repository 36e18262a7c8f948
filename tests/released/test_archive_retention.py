"""Release 0.18 and this release continue each other's archives, with or without `keep_s`."""

import shutil
import subprocess
import sys
from datetime import timedelta
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.storage.archives.layout import files, folders
from tests.released.installed import unpacked

pytestmark = pytest.mark.slow

SELL = """
import sys, paxos_ray
assert paxos_ray.__version__ == "0.18.0"
island = paxos_ray.embed("shop", storage=sys.argv[1], archive=sys.argv[2], auto_restore=True)
print(island.counter("sold").increment())
island.shutdown()
"""


@pytest.fixture
def archive(tmp_path):
    return tmp_path / "archive"


@pytest.fixture
def sell_in_0_18(tmp_path, archive):
    def sell_in_0_18(folder):
        command = [sys.executable, "-c", SELL, tmp_path / folder, archive]
        return int(subprocess.check_output(command, cwd=unpacked("0.18.0")))

    return sell_in_0_18


@pytest.fixture
def sell(tmp_path, archive):
    def sell(folder, **options):
        island = paxos_ray.embed(
            "shop", storage=tmp_path / folder, archive=archive, auto_restore=True, **options
        )
        result = island.counter("sold").increment(), island._running.server.settings.keep_s / 86_400
        island.shutdown()
        return result

    return sell


def backdate(folder, days):
    for file in files(folder):
        old, new = (f"{at:%Y%m%dT%H}" for at in (file.at, file.at - timedelta(days=days)))
        for path in filter(Path.exists, map(Path, (file.url, file.mark))):
            path.rename(path.with_name(path.name.replace(old, new)))


def test_the_releases_take_turns_on_one_archive(sell, sell_in_0_18, monkeypatch):
    monkeypatch.setattr("paxos_ray.citizen.kept_level.LEVEL", 22)  # so that 0.18 can follow
    assert sell_in_0_18("first") == 1
    assert sell("second") == (2, 7)
    assert sell("second", keep=timedelta(days=90)) == (3, 90)
    assert sell_in_0_18("third") == 4


def test_a_restore_does_not_shorten_an_unrecorded_period(sell, sell_in_0_18, archive, tmp_path):
    for folder in "abc":
        sell_in_0_18(folder)
    first, second, _ = folders(str(archive))
    backdate(first, 60)
    idle = shutil.copytree(
        archive, tmp_path / "idle"
    )  # the default period also keeps one old state
    backdate(second, 30)

    history = sorted(archive.rglob("*"))
    with pytest.raises(paxos_ray.InvalidArgument, match=r"60 days.*pass keep"):
        sell("d")
    assert sorted(archive.rglob("*")) == history
    assert sell("d", keep=timedelta(days=90)) == (4, 90)
    assert sell("e") == (5, 90)
    assert all(map(Path.exists, history))

    shutil.rmtree(archive)
    idle.rename(archive)
    assert sell("f") == (4, 7)
