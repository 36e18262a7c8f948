"""A restore that continues an archive inherits the archive's latest retention period."""

import shutil
import zipfile
from datetime import UTC, datetime, timedelta

import pytest

import paxos_ray
from paxos_ray.storage.archives.layout import files, folders

pytestmark = pytest.mark.slow

SECRET = "a secret that is long enough for an island"


@pytest.fixture
def archive(tmp_path):
    return tmp_path / "archive"


@pytest.fixture
def kept_days(embed, archive):
    """Start an island, write to it, stop it, and return its retention period."""

    def kept_days(days=None, **options):
        keep = None if days is None else timedelta(days=days)
        island = embed(**{"archive": archive, "keep": keep, "secret": SECRET, **options})
        island.counter("sold").increment()
        kept = island._running.server.citizen.archiver._keep
        island.shutdown()
        return kept.days

    return kept_days


def test_the_period_survives_lost_disks(kept_days, tmp_path):
    kept_days(30)
    kept_days(90)  # the archived state is from the first start
    for _ in range(2):
        shutil.rmtree(tmp_path / "state")
        assert kept_days(auto_restore=True) == 90
    assert kept_days() == 90


def test_an_earlier_moment_has_the_latest_period(kept_days, archive, tmp_path):
    kept_days(30)
    at = datetime.now(UTC)
    options = {"from_backup": archive, "hold": False}
    assert kept_days(90, storage=tmp_path / "second", **options) == 90
    assert kept_days(storage=tmp_path / "third", at=at, **options) == 90


def test_a_new_archive_has_the_default_period(kept_days, archive, tmp_path):
    kept_days(1)
    options = {"from_backup": archive, "archive": tmp_path / "new", "hold": False}
    assert kept_days(storage=tmp_path / "copy", **options) == 7


@pytest.mark.parametrize("fault", ["damaged", "forged"])
def test_a_bad_log_neither_stops_the_restore_nor_sets_the_period(
    kept_days, archive, tmp_path, fault
):
    kept_days(90)
    at = datetime.now(UTC)
    options = {"from_backup": archive, "hold": False}
    kept_days(30, storage=tmp_path / "second", **options)
    for log in (file.url for file in files(folders(str(archive))[-1]) if file.kind == "log"):
        with zipfile.ZipFile(log) as file:
            members = {name: file.read(name) for name in file.namelist() if fault == "forged"}
        with zipfile.ZipFile(log, "w") as file:
            for name, content in members.items():
                assert name != "log.json" or b"2592000.0" in content
                file.writestr(name, content.replace(b"2592000.0", b"86400.0"))
    assert kept_days(storage=tmp_path / "third", at=at, **options) == 90


def test_a_state_without_a_log_has_the_period(kept_days, archive, tmp_path):
    kept_days(90)
    for path in (*archive.glob("*/*.log"), *archive.glob("*/*.mark")):
        path.unlink()
    assert kept_days(storage=tmp_path / "second", auto_restore=True) == 90


@pytest.mark.usefixtures("cluster")
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_a_restore_on_ray_inherits_the_period(kept_days, archive, tmp_path, name):
    kept_days(90)
    paxos_ray.restore(name, archive, 1, archive=archive, secret=SECRET, hold=False).shutdown()
    options = {"from_backup": archive, "hold": False}
    assert kept_days(name=name, storage=tmp_path / "second", **options) == 90
