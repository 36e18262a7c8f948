"""A small forged file must not fill the memory, and a genuine one must open however large it is."""

import json
import tracemalloc
from contextlib import contextmanager
from random import Random
from zipfile import ZIP_BZIP2, ZIP_DEFLATED, ZIP_LZMA, ZipFile

import pytest

from paxos_ray import Position, StorageError, verify
from paxos_ray.storage.archives.layout import files, folders, read_logs
from paxos_ray.storage.archives.writer import ArchiveWriter, FileOptions
from paxos_ray.storage.backups import container
from paxos_ray.storage.backups.backup_file import BackupFile, save
from paxos_ray.storage.backups.container import Framing
from paxos_ray.storage.backups.encryption import Encryption
from paxos_ray.storage.backups.value_files import writing_value
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.signing import credentials_of
from tests.storage.archives import entries, state
from tests.support.backup_files import description_of, new_key
from tests.support.value_files import LOGO

KEY = new_key()
SECRET = "a secret that is long enough"
ORIGIN = "shop", "abc", Position(1, 0)
BOMB_BYTES = 24 << 20
ZLIB_LEVEL, FRAMED_LEVEL = 19, 20


@pytest.fixture(autouse=True)
def _small_reads(monkeypatch):
    """Scale the buffers down with the bombs."""
    monkeypatch.setattr(container, "_READ_BYTES", 1 << 18)


@contextmanager
def little_memory():
    tracemalloc.start()
    try:
        yield
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < BOMB_BYTES / 2


def replace_member(path, name, content, method=ZIP_DEFLATED):
    with ZipFile(path) as file:
        members = {name: file.read(name) for name in file.namelist()}
    del members[name]
    with ZipFile(path, "w", ZIP_DEFLATED, compresslevel=1) as file:
        file.writestr(name, content, method)
        for other, member in members.items():
            file.writestr(other, member)


def signed_log(folder, level, failures=()):
    """Write an archive with one log file, and return that file's path."""
    sign = credentials_of("shop", SECRET).under("abc").sign
    options = FileOptions(level=lambda: level)
    writer = ArchiveWriter(str(folder), "shop", "abc", sign, bool, options=options)
    writer.open()
    state(writer, Position(1, 0), starts_span=True)
    writer.append(entries(1, 1), "1", failures)
    (path,) = folder.glob("*/*.log")
    return path


@pytest.mark.parametrize(
    ("member", "method"),
    [
        ("backup.json", ZIP_DEFLATED),
        ("proof", ZIP_DEFLATED),
        ("state.00000000.zst", ZIP_DEFLATED),
        ("backup.json", ZIP_BZIP2),
        pytest.param("state.00000000.zst", ZIP_LZMA, marks=pytest.mark.slow),
    ],
)
def test_a_member_of_a_backup_is_not_inflated(embed, tmp_path, member, method):
    url = embed(secret=SECRET).backup(tmp_path / "backup").url
    replace_member(url, member, bytes(BOMB_BYTES), method)
    with little_memory():
        assert "damaged" in str(verify(url, secret=SECRET).problems)
        with pytest.raises(StorageError, match="damaged"):
            embed("copy", from_backup=url, secret=SECRET)


def test_content_ends_at_its_signed_length(tmp_path):
    """A restore on Ray stores the parts before it can compare their hash."""
    path = tmp_path / "backup"
    save(path, str(path), ORIGIN, [b"state"], bytes)
    replace_member(path, "state", bytes(BOMB_BYTES))
    with BackupFile(path, str(path)) as file, pytest.raises(StorageError, match="damaged"):
        next(file.content())


@pytest.mark.parametrize("member", ["entries", "log.json", "proof"])
def test_a_member_of_a_log_is_not_inflated(tmp_path, member):
    replace_member(signed_log(tmp_path, ZLIB_LEVEL), member, bytes(BOMB_BYTES))
    with little_memory():
        assert "damaged" in str(verify(tmp_path, secret=SECRET).problems)


@pytest.mark.slow
@pytest.mark.parametrize("level", [ZLIB_LEVEL, FRAMED_LEVEL])
def test_large_failures_are_loaded_only_after_their_signature_is_checked(tmp_path, level):
    failed = {(0, "door", "open"): (1, "x" * BOMB_BYTES)}
    signed_log(tmp_path, level, [failed])
    with little_memory():
        assert verify(tmp_path, secret=SECRET).is_intact
    (folder,) = folders(str(tmp_path))
    ((_, log),) = read_logs([file for file in files(folder) if file.kind == "log"])
    assert [found for _, found in log.entries()] == [failed]


@pytest.mark.slow
def test_the_signature_covers_the_failures(tmp_path):
    path = signed_log(tmp_path, ZLIB_LEVEL)
    with ZipFile(path) as file:
        signature = file.read("proof").removesuffix(file.read("log.json"))
    text = json.dumps(description_of(path) | {"failed": "A" * BOMB_BYTES}, indent=1).encode()
    replace_member(path, "log.json", text)
    replace_member(path, "proof", signature + text)
    with little_memory():
        assert "signature does not match" in str(verify(tmp_path, secret=SECRET).problems)


@pytest.mark.parametrize("pattern", ["*.key", "*-*"])
def test_an_encrypted_value_is_not_inflated(embed, tmp_path, pattern):
    """These files are not signed, so the public key is enough to forge them."""
    island = embed(secret=SECRET, encrypt_to=KEY.public)
    island.large_map("files").put("logo", LOGO)
    url = island.backup(tmp_path / "backup").url
    (path,) = tmp_path.glob(f"backup.values/{pattern}")
    with writing_value(str(path), Encryption([KEY.public], "")) as write:
        write(bytes(BOMB_BYTES))
    with little_memory():
        assert not verify(url, secret=SECRET, decrypt_with=KEY.private).is_intact
        with pytest.raises(StorageError, match=path.name):
            embed("copy", from_backup=url, secret=SECRET, decrypt_with=KEY.private)


def test_a_description_is_not_parsed_into_countless_objects(tmp_path):
    path = tmp_path / "backup"
    save(path, str(path), ORIGIN, [b"state"], bytes)
    padding = Random(0).randbytes(400_000).hex()  # keeps the compression ratio plausible
    replace_member(path, "backup.json", f'[{"[]," * 500_000} "{padding}"]')
    with little_memory():
        assert "damaged" in str(verify(path).problems)


def test_an_infinite_number_is_damage(tmp_path):
    path = tmp_path / "backup"
    save(path, str(path), ORIGIN, [b"state"], bytes)
    text = json.dumps(description_of(path) | {"state_bytes": float("inf")})
    replace_member(path, "backup.json", text)
    replace_member(path, "proof", text)
    assert "damaged" in str(verify(path).problems)


@pytest.mark.slow
@pytest.mark.parametrize("encryption", [None, Encryption([KEY.public], "naming key")])
def test_a_backup_may_list_any_number_of_values(tmp_path, encryption):
    random = Random(0)
    values = [Content(random.randbytes(20).hex(), 1) for _ in range(100_000)]
    path = tmp_path / "backup"
    framing = Framing(encryption)
    save(path, str(path), ORIGIN, [b"state"], bytes, framing=framing, values=lambda: values)
    with BackupFile(path, str(path)) as file:
        assert len(file.value_names) == len(values)


def test_an_incompressible_frame_may_have_many_recipients(tmp_path):
    path = tmp_path / "backup"
    framing = Framing(Encryption([*(new_key().public for _ in range(100)), KEY.public], ""))
    save(path, str(path), ORIGIN, [Random(0).randbytes(1 << 20)], bytes, framing=framing)
    assert verify(path, decrypt_with=KEY.private).is_intact
