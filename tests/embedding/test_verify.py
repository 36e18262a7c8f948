"""`verify` and its command, on the files of real islands."""

import json
import pickle
import shutil
import subprocess
import sys
from datetime import timedelta
from zipfile import ZipFile

import pytest

import paxos_ray
from paxos_ray import Position, StorageError, verify
from paxos_ray.storage.archives.layout import LOG, files, folders
from paxos_ray.storage.backups.backup_file import save
from paxos_ray.storage.backups.container import Framing
from paxos_ray.storage.locations import delete
from paxos_ray.storage.verification import FileChecker
from tests.released.framed import ARCHIVES, BACKUPS, KEY_FILE, SECRET
from tests.storage.archives import begun, entries, state
from tests.support.backup_files import new_key
from tests.support.soon import await_status
from tests.support.value_files import LOGO

RELEASED = BACKUPS.parent
SOURCES = [
    *sorted(RELEASED.rglob("*.backup")),
    *sorted({path.parents[1] for path in RELEASED.rglob("*.begin")}),
]


@pytest.fixture(params=["plain.backup", "encrypted.backup", "plain", "encrypted"])
def source(request, tmp_path):
    """A copy of a backup or an archive with a large value, alone in `tmp_path`."""
    name = request.param
    if name.endswith(".backup"):
        shutil.copy(BACKUPS / name, tmp_path)
        shutil.copytree(BACKUPS / f"{name}.values", tmp_path / f"{name}.values")
    else:
        shutil.copytree(ARCHIVES / name, tmp_path / name)
    return tmp_path / name


@pytest.fixture
def archive(tmp_path):
    """An archive with three logs of two entries each, and states at 1/0 and 1/4."""
    url = str(tmp_path / "archive")
    writer = begun(url)
    for first in 1, 3, 5:
        writer.append(entries(first, first + 1), "1", close=True)
    state(writer, Position(1, 4))
    return url


def data_files(folder):
    paths = [path for path in sorted(folder.rglob("*")) if path.is_file() and path.stat().st_size]
    return [path for path in paths if not path.name.startswith("999999_")]


def ranges(result):
    return [(span.first.entry, span.last.entry) for span in result.spans]


def test_the_files_of_all_releases_are_intact():
    assert len(SOURCES) > 30
    for source in SOURCES:
        result = verify(source)
        assert result.problems == () and result.spans
        if source.is_dir():
            assert result.spans[-1].last == paxos_ray.archived(source)[-1].last


def test_the_result_says_what_was_not_checked(source, tmp_path):
    result = verify(source)
    assert result and result.files == len(data_files(tmp_path))
    is_encrypted = source.stem == "encrypted"
    assert result.ciphertext_only == (result.files if is_encrypted else 0)
    assert ("Only the ciphertext" in str(result.notes)) == is_encrypted
    assert "Signatures were not checked" in str(result.notes)
    result = verify(source, decrypt_with=KEY_FILE, secret=SECRET)
    assert (result.problems, result.ciphertext_only) == ((), 0)
    assert ["not encrypted" in note for note in result.notes] == ([] if is_encrypted else [True])
    assert verify(source, decrypt_with=new_key().private).is_intact != is_encrypted
    with pytest.raises(paxos_ray.WrongSecret):
        verify(source, secret="another secret, just as long")


@pytest.mark.parametrize("key", [None, KEY_FILE], ids=["no key", "key"])
@pytest.mark.parametrize("damage", ["flipped", "truncated", "deleted"])
def test_damage_to_any_file_is_found(source, tmp_path, key, damage):
    for path in data_files(tmp_path):
        original = path.read_bytes()
        changed = bytearray(original)
        changed[min(70, len(changed) - 1)] ^= 1  # in a ZIP file, this is in the first member
        path.write_bytes(changed if damage == "flipped" else original[: len(original) // 2])
        if damage == "deleted" and path != source:
            path.unlink()
        result = verify(source, decrypt_with=key)
        assert not result.is_intact and not result, path
        assert path.name in result.problems[0] or (path.suffix, damage) == (".begin", "deleted")
        path.write_bytes(original)


def test_a_changed_frame_with_a_valid_crc_is_found_without_the_key(tmp_path):
    with ZipFile(BACKUPS / "encrypted.backup") as file, ZipFile(tmp_path / "copy", "w") as copy:
        for name in file.namelist():
            copy.writestr(name, file.read(name) + b"!" * name.endswith(".age"))
    result = verify(tmp_path / "copy")
    assert (result.spans, result.age) == ((), None) and "damaged" in result.problems[0]


def test_spans_end_at_a_gap_that_left_no_mark(archive):
    result = verify(archive)
    assert ranges(result) == [(0, 6)] and result.age < timedelta(minutes=10)
    log = [file for file in files(*folders(archive)) if file.kind == LOG][1]
    delete([log.url, log.mark])
    result = verify(archive)
    assert ranges(result) == [(0, 2), (4, 6)]
    assert "between 1/2 and 1/4" in result.problems[0]


@pytest.mark.parametrize(("kind", "restorable"), [("begin", (4, 6)), ("state", (0, 6))])
def test_spans_start_at_an_intact_state(archive, tmp_path, kind, restorable):
    next(tmp_path.rglob(f"*.{kind}")).write_bytes(b"")
    result = verify(archive)
    assert ranges(result) == [restorable] and len(result.problems) == 1


def test_files_that_expire_during_the_check_are_not_damage(archive, monkeypatch):
    check_state = FileChecker.check_state

    def after_pruning(checker, url):
        for file in files(*folders(archive)):
            if file.position.entry == 0:
                delete([file.mark, file.url])
        return check_state(checker, url)

    monkeypatch.setattr(FileChecker, "check_state", after_pruning)
    result = verify(archive)
    assert result.problems == () and ranges(result) == [(4, 6)]


def test_a_live_archive_at_a_url_is_intact(embed, tmp_path):
    url, key = f"memory://{tmp_path.name}", new_key()
    island = embed(archive=url, encrypt_to=key.public)
    island.large_map("files").put("logo", LOGO)
    applied = island.status().citizens[0].applied
    await_status(island, lambda status: (status.archive.position or Position(0, 0)) >= applied)
    await_status(island, lambda status: status.archive.lag_s == 0)
    result = verify(url, decrypt_with=key.private)
    assert result.problems == () and result.spans[-1].last >= applied


def test_nothing_to_check_is_an_error(tmp_path):
    for url in tmp_path, tmp_path / "missing", "memory://missing":
        with pytest.raises(StorageError):
            verify(url)
    with pytest.raises(StorageError, match="key file cannot be read"):
        verify(BACKUPS / "encrypted.backup", decrypt_with=tmp_path / "missing")


def test_nothing_is_unpickled(source, monkeypatch):
    calls = []
    monkeypatch.setattr(pickle, "loads", calls.append)
    assert verify(source, decrypt_with=KEY_FILE) and calls == []
    path = source.with_name("opaque")
    save(path, "", ("shop", "abc", Position(1, 1)), [b"no pickle"], bytes, framing=Framing())
    assert verify(path)


@pytest.mark.slow
def test_the_command_works_without_ray(tmp_path):
    def run(*arguments):
        code = "import sys; sys.modules['ray'] = None; from paxos_ray.cli import main; main()"
        command = [sys.executable, "-c", code, "verify", *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    archive = shutil.copytree(ARCHIVES / "encrypted", tmp_path / "archive")
    ran = run(archive)
    assert ran.returncode == 0, ran.stderr
    assert "Only the ciphertext was checked" in ran.stdout and " old." in ran.stdout
    next(archive.rglob("*.log")).unlink()
    ran = run(archive, "--decrypt-with", KEY_FILE, "--json")
    result = json.loads(ran.stdout)
    assert (ran.returncode, result["is_intact"], result["ciphertext_only"]) == (1, False, 0)
