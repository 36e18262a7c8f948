"""The `.gitignore` that keeps an island's files out of Ray's uploads and out of Git."""

import os
import subprocess
import zipfile
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.storage import listing
from paxos_ray.storage.directory import Citizens, sweep, write_ignore_file

OWN_FILES = {"notes.txt", "a-daily.backup", "a-daily.backup.values/1", "code/a.citizen", "uv.lock"}


def store(project: Path) -> Path:
    """Store an island that was restored and has a large value, and return its directory."""
    island = paxos_ray.embed("shop", storage=project.parent / "original", storage_sync=False)
    island.large_map("files").put("a", os.urandom(2 << 20))
    backup = island.backup(project.parent / "shop.backup").url
    island.shutdown()
    paxos_ray.embed("shop", storage=project, from_backup=backup, hold=False).shutdown()
    return project / "shop"


def uploaded(project: Path) -> set[str]:
    """Return the files in the package that Ray makes of a `working_dir`."""
    from ray._private.runtime_env.packaging import create_package

    package = project.parent / "package.zip"
    create_package(str(project), package, include_gitignore=True)
    with zipfile.ZipFile(package) as archive:
        return {name for name in archive.namelist() if not name.endswith("/")}


def test_ray_and_git_take_only_the_users_files(tmp_path):
    project = tmp_path / "project"
    for name in OWN_FILES:
        (project / "shop" / name).parent.mkdir(parents=True, exist_ok=True)
        (project / "shop" / name).touch()
    store(project)
    expected = {f"shop/{name}" for name in OWN_FILES}
    island = paxos_ray.embed("shop", storage=project, storage_sync=False)
    try:
        subprocess.run(["git", "init", "-q", tmp_path], check=True)
        command = "git", "ls-files", "--others", "--exclude-standard"
        assert set(subprocess.check_output(command, cwd=project, text=True).split()) == expected
    finally:
        island.shutdown()
    assert uploaded(project) == expected


def test_an_island_from_an_earlier_release_gets_the_file_and_is_deleted_with_it(tmp_path):
    directory = store(tmp_path / "project")
    (directory / ".gitignore").unlink()
    paxos_ray.embed("shop", storage=directory.parent).shutdown()
    assert uploaded(directory.parent) == set()
    listing.delete(str(directory))
    assert not directory.exists()


@pytest.mark.parametrize("content", [b"", b"*.log\n\xff"])
def test_the_users_own_file_is_neither_changed_nor_deleted(tmp_path, content):
    own = tmp_path / "shop" / ".gitignore"
    own.parent.mkdir()
    own.write_bytes(content)
    paxos_ray.embed("shop", storage=tmp_path, storage_sync=False).shutdown()
    listing.delete(str(own.parent))
    assert (list(own.parent.iterdir()), own.read_bytes()) == ([own], content)


def test_a_full_disk_leaves_no_empty_file_that_would_pass_for_the_users(tmp_path, monkeypatch):
    def fail(path):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("paxos_ray.storage.directory.sync_to_disk", fail)
    write_ignore_file(tmp_path, sync=True)
    assert not list(tmp_path.iterdir())


def test_neither_a_sweep_nor_an_erasure_deletes_the_users_files(tmp_path):
    directory = tmp_path / "project" / "shop"
    own = {"prod.values/chart.yaml", "eu.citizens.csv", "eu.values/1", "helm-2.values"}
    for name in own:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).touch()
    store(directory.parent)
    sweep(str(directory), Citizens("other", 1, (), ()), values=True)
    assert all((directory / name).exists() for name in own)
    listing.delete(str(directory))
    files = [path for path in directory.rglob("*") if path.is_file()]
    assert {str(path.relative_to(directory)) for path in files} == own
    assert listing.browse(str(directory.parent), None, ()) == {}
