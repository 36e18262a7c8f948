"""Framed containers, and the files of encrypted values."""

from datetime import UTC, datetime, timedelta
from io import BytesIO
from random import Random
from zipfile import ZipFile

import pytest
import zstandard

from paxos_ray import StorageError
from paxos_ray.storage.archives.values import ArchivedValues
from paxos_ray.storage.backups.container import (
    FRAME_BYTES,
    Container,
    ContainerWriter,
    Framing,
    decompress,
)
from paxos_ray.storage.backups.encryption import Encryption, PrivateKeys, new_naming_key
from paxos_ray.storage.backups.value_files import KIND
from paxos_ray.wire.large_values import Content, digest_of
from tests.support.backup_files import new_key

KEY = new_key()
KEYS = PrivateKeys(KEY.private)
ENCRYPTION = Encryption([KEY.public], new_naming_key())

both = pytest.mark.parametrize("encryption", [None, ENCRYPTION], ids=["plain", "encrypted"])


def written(parts, encryption) -> bytes:
    file = BytesIO()
    draft = ContainerWriter(file, KIND, Framing(encryption))
    for part in parts:
        draft.write(part)
    draft.finish({}, bytes)
    return file.getvalue()


def read(content: bytes) -> bytes:
    with Container(BytesIO(content), "url", KIND) as file:
        file.unlock(KEYS)
        return b"".join(file.content())


@both
@pytest.mark.parametrize(
    "sizes", [(), (0, 1), (FRAME_BYTES,), (FRAME_BYTES - 1, 1, 1), (3, 2 * FRAME_BYTES, 0, 5)]
)
def test_content_survives_frame_boundaries(sizes, encryption):
    parts = [Random(size).randbytes(size) for size in sizes]
    assert read(written(parts, encryption)) == b"".join(parts)


@both
def test_a_changed_byte_is_detected_or_harmless(encryption):
    original = written([b"content"], encryption)
    detected = 0
    for index in range(len(original)):
        changed = bytearray(original)
        changed[index] ^= 1 << index % 8
        try:
            assert read(bytes(changed)) == b"content"
        except StorageError:
            detected += 1
    assert detected > len(original) / 2


@pytest.mark.parametrize("size", [1, FRAME_BYTES, FRAME_BYTES + 1])
def test_frames_are_exchanged_with_the_library_of_earlier_releases(size):
    content = Random(size).randbytes(size)
    with ZipFile(BytesIO(written([content], None))) as file:
        frames = [file.read(name) for name in file.namelist() if name.endswith(".zst")]
    assert sum(map(zstandard.frame_content_size, frames)) == size
    parts = [zstandard.decompress(frame) for frame in frames]
    assert b"".join(decompress(zstandard.compress(part)) for part in parts) == content


@pytest.mark.parametrize(
    "frame",
    [
        b"",
        zstandard.compress(b""),
        zstandard.compress(bytes(FRAME_BYTES + 1)),
        zstandard.ZstdCompressor(write_content_size=False).compress(b"content"),
        zstandard.ZstdCompressor(write_checksum=True).compress(b"content")[:-1],
    ],
    ids=["missing", "empty", "too large", "of unknown size", "truncated"],
)
def test_an_invalid_frame_is_rejected(frame):
    with pytest.raises(ValueError, match="frame"):
        decompress(frame)


def test_the_values_and_naming_key_of_an_old_key_expire(tmp_path):
    value = Content(digest_of([b"pixels"]), 6)
    rotated = Encryption([new_key().public], new_naming_key())
    for encryption in ENCRYPTION, rotated:
        values = ArchivedValues(str(tmp_path), encryption)
        assert not values.keep(value) and values.write(value, lambda *_: b"pixels")
    values.prune({value.id}, datetime.now(UTC) - timedelta(days=1))
    assert (tmp_path / "values" / f"{ENCRYPTION.id}.key").exists()
    values.prune({value.id}, datetime.now(UTC) + timedelta(days=1))
    names = {path.name for path in tmp_path.glob("values/*")}
    assert names == {rotated.value_name(value.id), f"{rotated.id}.key"}
