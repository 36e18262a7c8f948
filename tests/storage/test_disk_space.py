"""Probes find out why a directory cannot be written."""

import errno
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from paxos_ray.storage.disk_space import probe_disk


def exceed_quota(_: int) -> None:
    raise OSError(errno.EDQUOT, "Disk quota exceeded")


@pytest.mark.parametrize(
    ("fields", "with_margin", "problem"),
    [
        ({}, True, ""),
        ({"f_flag": os.ST_RDONLY}, False, "the filesystem is read-only"),
        ({"f_favail": 0}, False, "the filesystem has run out of inodes"),
        ({"f_favail": 9}, False, ""),
        ({"f_favail": 9}, True, "the filesystem has run out of inodes"),
        ({"f_favail": 0, "f_files": 0}, True, ""),  # as on btrfs
    ],
)
def test_a_filesystem_can_be_unusable_despite_its_free_space(
    fields: dict[str, int],
    with_margin: bool,
    problem: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    usual = {"f_flag": 0, "f_files": 1000, "f_favail": 500}
    monkeypatch.setattr("shutil.disk_usage", lambda _: (10**10, 0, 10**9))
    monkeypatch.setattr("os.statvfs", lambda _: SimpleNamespace(**usual | fields))
    assert probe_disk(str(tmp_path / "not" / "made"), with_margin) == (10**10, 10**9, problem)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(("free", "problem"), [(10**9, "Disk quota exceeded"), (10**6, "")])
def test_only_a_disk_with_space_gets_a_trial_write(
    free: int, problem: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shutil.disk_usage", lambda _: (10**10, 0, free))
    monkeypatch.setattr("os.fsync", exceed_quota)
    assert probe_disk(str(tmp_path), False) == (10**10, free, problem)
