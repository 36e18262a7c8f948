"""Encrypted backups and archives."""

import re
import subprocess
import sys
from base64 import b64decode
from contextlib import suppress
from random import Random

import pytest

import paxos_ray
from paxos_ray import InvalidArgument, Limits, StorageError, verify
from paxos_ray.storage.archives.layout import ENCRYPTION_MARKER
from paxos_ray.storage.archives.writer import ArchiveWriter
from tests.durable.customers import PLACES, Customer, fill, marker, places_in
from tests.shown import not_printed, programs
from tests.storage.archives import writer
from tests.support.backup_files import description_of, new_key, unpacked_members
from tests.support.soon import await_status
from tests.support.value_files import LOGO, padded

KEY, NEW_KEY = new_key(), new_key()


@paxos_ray.replicated
class Doorman:
    def reject(self, visitor):
        raise ValueError(visitor.replace("argument", "failure"))


def readable(folder, private_key=None) -> bytes:
    """All names and contents in the folder, even after decompression and base64 decoding."""
    parts = []
    for path in filter(lambda path: path.is_file(), folder.rglob("*")):
        parts += [bytes(path), path.read_bytes(), *unpacked_members(path, private_key)]
    for text in re.findall(rb'"([\w+/=]{16,})"', b"\n".join(parts)):
        with suppress(ValueError):
            parts.append(b64decode(text))
    return b"\n".join(parts)


def archiving(island):
    await_status(island, lambda status: status.archive.position is not None)
    return island


@pytest.mark.slow
@pytest.mark.parametrize("has_state_file", [False, True])
def test_no_user_data_is_readable_without_the_key(embed, tmp_path, has_state_file):
    bucket = tmp_path / "bucket"
    limits = Limits(cache_bytes=20_000) if has_state_file else None
    options = {"archive": bucket / "archive", "limits": limits}
    island = archiving(embed(encrypt_to=KEY.public, **options))
    customers = island.actors("customers", Customer)
    customers[marker("actor_key")].order(marker("run_value") + "." * (5 << 20))
    fill(customers, "ann")
    island.map(marker("name")).put(marker("map_key"), marker("map_value"))
    island.queue("jobs").put(marker("job"))
    island.large_map("files").put(marker("large_key"), padded(marker("large_value")))
    island.large_map("files").put("small", marker("inline"))
    with pytest.raises(ValueError, match="failure"):
        island.deploy("doorman", Doorman).reject(marker("argument"))
    island.backup(bucket / "first.backup")
    digests = [value.id for value in island._running.server.citizen.large_values.referenced()]
    island.shutdown()
    island = embed(encrypt_to=[KEY.public, NEW_KEY.public], **options)  # archives a full state
    backup = island.backup(bucket / "second.backup")
    assert description_of(backup.url)["has_rows"] == has_state_file
    island.shutdown()

    others = "actor_key run_value name map_key map_value job large_key large_value argument failure"
    others += " inline"
    assert places_in(readable(bucket, KEY.private)) == {*PLACES, *others.split()}
    visible = readable(bucket)
    assert places_in(visible) == set()
    naming_key = island._running.server.settings.naming_key
    assert len(digests) > 1
    for text in *digests, naming_key, "Doorman", "customers":
        assert text.encode() not in visible
    for name in "archive", "second.backup":
        assert verify(bucket / name, decrypt_with=KEY.private).problems == ()
        copy = embed(name, from_backup=bucket / name, decrypt_with=NEW_KEY.private)
        assert copy.actors("customers").inspect("ann").attributes["address"] == marker("state")


def test_after_a_rotation_the_new_key_alone_restores_new_moments(embed, tmp_path):
    archive, value = tmp_path / "archive", Random(0).randbytes(3 << 20)
    island = archiving(embed(archive=archive, encrypt_to=KEY.public))
    island.large_map("files").put("logo", value)
    earlier = island.status().citizens[0].applied
    island.counter("sold").increment()
    island.shutdown()
    for _ in range(2):
        island = archiving(embed(archive=archive, encrypt_to=NEW_KEY.public))
        island.counter("sold").increment()
        island.shutdown()
    assert len(list(archive.glob("*/*.begin"))) == 2, "only a change of keys starts a span"
    assert len(list(archive.glob("values/*.key"))) == 2
    result = verify(archive, decrypt_with=NEW_KEY.private)
    assert result.is_intact and 0 < result.ciphertext_only < result.files

    for key, other, at, sold in (NEW_KEY, KEY, None, 3), (KEY, NEW_KEY, earlier, 0):
        with pytest.raises(StorageError, match=f"encrypted to {key.public}, not to"):
            embed(f"copy{sold}", from_backup=archive, at=at, decrypt_with=other.private)
        copy = embed(f"copy{sold}", from_backup=archive, at=at, decrypt_with=key.private)
        assert copy.counter("sold").value() == sold
        assert copy.large_map("files").get("logo") == value


@pytest.mark.parametrize("has_marker", [True, False])
def test_a_start_without_encryption_writes_nothing(embed, tmp_path, has_marker):
    archive = tmp_path / "archive"
    embed(archive=archive, encrypt_to=KEY.public).shutdown()
    if not has_marker:
        (archive / ENCRYPTION_MARKER).unlink()
    before = set(archive.rglob("*"))
    with pytest.raises(StorageError, match="archive is encrypted: pass"):
        embed(archive=archive, encrypt_to=False)
    with pytest.raises(StorageError, match="archive is encrypted: pass"):
        embed(
            "copy", archive=archive, from_backup=archive, decrypt_with=KEY.private, encrypt_to=False
        )
    with pytest.raises(StorageError, match="archive is encrypted: pass"):
        writer(str(archive)).open()  # a citizen whose settings passed through an older process
    assert set(archive.rglob("*")) == before
    embed(archive=archive, encrypt_to=KEY.public).shutdown()
    assert (archive / ENCRYPTION_MARKER).exists()


def test_an_unencrypted_archive_cannot_become_encrypted(embed, tmp_path):
    embed(archive=tmp_path / "archive")
    with pytest.raises(paxos_ray.NameTaken, match="encrypt_to"):
        embed(archive=tmp_path / "archive", encrypt_to=KEY.public)
    paxos_ray.attach("shop").shutdown()
    with pytest.raises(StorageError, match="use a new location"):
        embed(archive=tmp_path / "archive", encrypt_to=KEY.public)
    embed(archive=tmp_path / "new", encrypt_to=KEY.public).shutdown()
    assert verify(tmp_path / "new").ciphertext_only


def test_an_encrypted_backup_replaces_the_earlier_values(embed, tmp_path):
    island, target = embed(), tmp_path / "bucket" / "shop.backup"
    island.large_map("files").put("logo", padded(marker("value")))
    island.backup(target)
    assert places_in(readable(target.parent)) == {"value"}
    for key in KEY, NEW_KEY:
        island.backup(target, encrypt_to=key.public)
    assert places_in(readable(target.parent)) == set()
    assert len(list(target.parent.glob("*.values/*"))) == 2  # the value and its naming key

    with pytest.raises(StorageError, match="decrypt_with"):
        embed("copy", from_backup=target)
    key_file = tmp_path / "keys.txt"
    key_file.write_text(f"# old\r\n{KEY.private}\r\n\r\n{NEW_KEY.private}\r\n")
    for _ in range(2):  # the second start does not restore, so it needs no key
        copy = embed("copy", from_backup=target, decrypt_with=key_file)
        assert copy.large_map("files").get("logo") == padded(marker("value"))
        copy.shutdown()
        key_file.unlink(missing_ok=True)


@pytest.mark.parametrize("pattern", ["*.key", "*-*"])
def test_a_damaged_value_or_naming_key_fails_the_restore(embed, tmp_path, pattern):
    island = embed(encrypt_to=KEY.public)
    island.large_map("files").put("logo", LOGO)
    backup = island.backup(tmp_path / "backup")
    (path,) = tmp_path.glob(f"backup.values/{pattern}")
    path.write_bytes(path.read_bytes()[:100])
    with pytest.raises(StorageError, match=path.name):
        embed("copy", from_backup=backup.url, decrypt_with=KEY.private)


def test_invalid_keys_are_rejected_and_never_quoted(embed, tmp_path):
    for option, values in {
        "encrypt_to": ["", [], 5, [None], KEY.public[:-1], KEY.private, KEY.private[1:]],
        "decrypt_with": ["", 5, [None], KEY.private[:-1], KEY.private.encode()],
    }.items():
        for value in values:
            with pytest.raises(InvalidArgument, match=option) as caught:
                embed(**{option: value})
            assert KEY.private[20:40] not in str(caught.value)
    assert not (tmp_path / "state").exists()


def test_only_keys_need_pyrage(embed, tmp_path, monkeypatch):
    backup = embed().backup(tmp_path / "backup", encrypt_to=KEY.public)
    monkeypatch.setitem(sys.modules, "pyrage", None)
    assert verify(backup.url).is_intact
    with pytest.raises(StorageError, match="pip install 'pyrage"):
        embed("other", encrypt_to=KEY.public)


def test_a_rotation_uploads_the_large_values_before_the_state(embed, tmp_path, monkeypatch):
    """Otherwise a disk that is lost in between leaves a moment that the new key restores without
    its values."""
    options = {"archive": tmp_path / "archive", "auto_restore": True}
    island = embed(encrypt_to=KEY.public, **options)
    island.large_map("files").put("logo", LOGO)
    island.shutdown()
    write_state, value_counts = ArchiveWriter.write_state, []

    def counting(*arguments):
        value_counts.append(len(list(tmp_path.glob("archive/values/*-*"))))
        write_state(*arguments)

    monkeypatch.setattr(ArchiveWriter, "write_state", counting)
    embed(encrypt_to=NEW_KEY.public, **options).shutdown()
    assert value_counts == [2]

    options |= {"storage": tmp_path / "new disk", "encrypt_to": NEW_KEY.public}
    with pytest.raises(StorageError, match="decrypt_with"):
        embed(**options)
    island = embed(decrypt_with=NEW_KEY.private, **options)
    assert island.large_map("files").get("logo") == LOGO


@pytest.mark.slow
def test_the_example_of_the_guide(tmp_path):
    program = "\n".join(programs("docs/encryption.md"))
    command = [sys.executable, "-W", "error", "-c", program]
    assert not_printed(program, subprocess.check_output(command, cwd=tmp_path, text=True)) == []
