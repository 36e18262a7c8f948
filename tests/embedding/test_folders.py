"""Which folders `embed` accepts: an island must never run twice."""

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from paxos_ray import Autoscale, Limits, NotStored, SharedDisk, StorageError, UnknownIsland
from paxos_ray.core.government import Citizen
from paxos_ray.embedding import folder
from paxos_ray.embedding.opening import start_for_visit
from paxos_ray.storage import listing
from paxos_ray.storage.directory import LOCK
from paxos_ray.storage.file import SUFFIX, CitizenFile, decode_options, delete_files
from paxos_ray.storage.inventory import describe_file
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import NO_SECRET
from tests.support.soon import SOON_S


@pytest.fixture
def stored(embed, tmp_path) -> Path:
    """The citizen's file of an island that has stopped."""
    island = embed(limits=Limits(cache_bytes=1 << 20))
    island.counter("sold").increment(5)
    island.shutdown()
    (path,) = (tmp_path / "state" / "shop").glob(f"*{SUFFIX}")
    return path


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.is_file()}


def without_marks(directory: Path) -> None:
    for path in directory.glob(".*"):
        path.unlink()


@pytest.mark.parametrize("target", [(3, None), (1, Autoscale(1, 3, 100))], ids=["scale", "auto"])
def test_an_island_that_was_to_grow_is_rejected_and_unchanged(embed, stored, target):
    file = CitizenFile(stored)
    settings, last = decode_options(file.owner().about)
    file.store_options(settings, last.next(*target))
    file.close()
    without_marks(stored.parent)
    before = contents(stored.parent)
    with pytest.raises(
        StorageError, match=r"run twice: it was configured to grow to 3.*launch\('shop'"
    ):
        embed()
    assert contents(stored.parent) == before


def test_a_pending_government_counts(stored):
    file = describe_file(stored)
    (alone,) = file.governments
    citizens = {**alone.citizens, "other": Citizen(id="other", properties={}, cookie="c")}
    pending = alone.model_copy(update={"citizens": citizens, "number": alone.number + 1})
    with pytest.raises(StorageError, match="it has 2 citizens"):
        folder.plan_alone("shop", stored.parent, [file._replace(governments=(alone, pending))])


def test_a_damaged_file_may_belong_to_a_later_citizen(embed, stored):
    stored.with_name(f"later-0{SUFFIX}").write_bytes(b"damaged" * 100)
    with pytest.raises(StorageError, match=r"later-0\.citizen may belong to a later citizen"):
        embed()


@pytest.mark.parametrize("is_old", [False, True], ids=["now", "0.14"])
def test_no_empty_island_starts_where_a_citizen_has_left(embed, stored, is_old):
    delete_files(stored)
    if is_old:
        without_marks(stored.parent)
        (stored.parent / LOCK).touch()
    names = sorted(os.listdir(stored.parent))
    for _ in range(2):
        with pytest.raises(StorageError, match=r"its files are gone.*delete this folder"):
            embed()
    assert sorted(os.listdir(stored.parent)) == names
    listing.delete(str(stored.parent))
    assert not stored.parent.exists()
    assert embed().counter("sold").value() == 0


KILLED_START = """
import os, sys, paxos_ray
from paxos_ray.storage.file import CitizenFile
CitizenFile.{} = lambda *_: os._exit(9)
paxos_ray.embed("shop", storage=sys.argv[1])
"""


@pytest.mark.slow
@pytest.mark.parametrize("method", ["_create", "write"])
def test_a_first_start_that_was_killed_starts_over(embed, tmp_path, method):
    command = [sys.executable, "-c", KILLED_START.format(method), tmp_path / "state"]
    assert subprocess.run(command, timeout=SOON_S).returncode == 9
    assert embed().counter("sold").increment() == 1
    assert len(list(tmp_path.glob(f"state/shop/*{SUFFIX}"))) == 1


def test_a_damaged_island_does_not_start_over(embed, stored):
    stored.write_bytes(b"damaged" * 100)
    without_marks(stored.parent)
    with pytest.raises(StorageError, match="no file can be used"):
        embed()
    assert stored.exists()


def test_nothing_is_read_or_deleted_under_an_owner(embed, stored):
    island = embed()
    (file,) = listing.browse(str(stored.parents[1]), None, ())["shop"].citizens
    assert file.is_embedded and f"process {os.getpid()} " in file.problem
    with pytest.raises(StorageError, match=f"process {os.getpid()} "):
        listing.delete(str(stored.parent))
    assert island.counter("sold").increment() == 6


def test_a_visit_keeps_the_settings_and_founds_nothing(stored, tmp_path):
    settings = Settings(storage=str(stored.parent), island="shop")
    about = describe_file(stored).about
    citizen = start_for_visit(settings, NO_SECRET, print)
    citizen.close()
    assert citizen.state.settings.limits.cache_bytes == 1 << 20
    assert describe_file(stored).about == about
    with pytest.raises(UnknownIsland):
        start_for_visit(replace(settings, storage=str(tmp_path)), NO_SECRET, print)


@pytest.mark.parametrize(
    ("kind", "warning", "text"),
    [
        ("overlay", NotStored, "with their container"),
        ("nfs4", SharedDisk, "machines can share"),
        ("fakeowner", SharedDisk, "use a named volume"),
    ],
)
def test_a_weak_filesystem_warns(embed, tmp_path, monkeypatch, kind, warning, text):
    monkeypatch.setattr(folder, "filesystem_of", lambda _: (kind, "source"))
    if warning is NotStored:
        monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
        embed().shutdown()
    (tmp_path / "temporary").mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "temporary"))
    with pytest.warns(warning, match=text) as warned:
        embed()
    assert warned[0].filename.endswith("conftest.py")
