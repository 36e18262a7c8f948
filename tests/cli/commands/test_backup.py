"""`paxos-ray backup` and `restore`, on a Ray cluster."""

import json
from pathlib import Path
from typing import Any

import pytest

from paxos_ray import NameTaken, attach, launch
from tests.support.backup_files import description_of, new_key
from tests.support.value_files import LOGO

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
    assert (ran.code, "is already running on this cluster" in ran.err) == (4, True)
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


@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_an_encrypted_archive_and_backup(
    cluster: str, program: Any, name: str, tmp_path: Path
) -> None:
    archive, key_file, where = tmp_path / "archive", tmp_path / "key.txt", ("--address", cluster)
    key, other_key = new_key(), new_key()
    key_file.write_text(key.private)
    ran = program("launch", name, "-n", 1, "--archive", archive, "--encrypt-to", key.public, *where)
    assert ran.code == 0, ran.err
    with pytest.raises(NameTaken, match="encrypts to other keys"):
        launch(name, get_if_exists=True, encrypt_to=other_key.public)
    island = attach(name)
    island.large_map("files").put("logo", LOGO)
    for options, recipient in ((), key), (("--encrypt-to", other_key.public), other_key):
        assert program("backup", name, tmp_path / "backup", *options, *where).code == 0
        assert description_of(tmp_path / "backup")["recipients"] == [recipient.public]
    island.shutdown()

    result = json.loads(program("verify", archive, "--json").out)
    assert result["is_intact"] and result["ciphertext_only"] == result["files"]
    assert program("verify", tmp_path / "missing").code == 4
    ran = program("restore", name, archive, *where)
    assert ran.code == 4 and "--decrypt-with" in ran.err
    ran = program("restore", name, archive, "--decrypt-with", key_file, *where)
    assert ran.code == 0, ran.err
    assert attach(name).large_map("files").get("logo") == LOGO
