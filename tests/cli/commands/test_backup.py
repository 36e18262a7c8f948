"""`paxos-ray backup` and `restore`, on a Ray cluster."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from paxos_ray import attach, launch

pytestmark = pytest.mark.slow


@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_an_island_is_written_and_restored(
    cluster: str, program: Any, name: str, tmp_path: Path
) -> None:
    launch(name, 1).counter("visits").increment(3)
    ran = program("backup", name, f"{tmp_path}/new/", "--address", cluster, "--json")
    assert ran.code == 0, ran.err
    backup = json.loads(ran.out)
    assert (backup["island"], Path(backup["url"]).parent) == (name, tmp_path / "new")
    assert backup["size"] == Path(backup["url"]).stat().st_size

    restore = ("restore", name, backup["url"], "-n", "1", "--address", cluster)
    ran = program(*restore)
    assert (ran.code, "runs on this cluster already" in ran.err) == (4, True)
    assert "shut it down first, or restore under another name" in ran.err
    attach(name).shutdown()
    ran = program(*restore, "--hold", "--json")
    assert (ran.code, json.loads(ran.out)["held"]) == (0, True), ran.err
    assert attach(name).counter("visits").value() == 3
    for said in ("is released", "is not held"):
        ran = program("release", name, "--address", cluster)
        assert (ran.code, said in ran.err) == (0, True), ran.err

    ran = program("backup", name, "/proc/nowhere/", "--address", cluster)
    assert (ran.code, "/proc/nowhere" in ran.err) == (4, True)


@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_an_archive_is_shown_and_restored(
    cluster: str, program: Any, name: str, tmp_path: Path
) -> None:
    url, where = str(tmp_path / "archive"), ("--address", cluster)
    ran = program("launch", name, "-n", "1", "--archive", url, "--keep", "0.5", *where, "--json")
    assert ran.code == 0, ran.err
    assert json.loads(ran.out)["archive"]["url"] == url
    attach(name).counter("visits").increment(3)
    ran = program("status", name, *where)
    assert f"archived in {url}" in " ".join(ran.out.split()), ran.out
    ran = program("shutdown", name, "--yes", *where)
    assert ran.code == 0 and f"restore {name}" in ran.err, ran.err

    (span,) = json.loads(program("archive", url, "--json").out)["spans"]
    assert span["island"] == name
    assert name in program("archive", url).out
    ran = program("restore", name, url, "-n", "1", "--at", "1999-12-31", *where)
    assert (ran.code, "the archive begins later" in ran.err) == (4, True)
    ran = program("restore", name, url, "-n", "1", "--at", span["last"], *where)
    assert ran.code == 0, ran.err
    assert attach(name).counter("visits").value() == 3
