"""Large-value files in a backup or archive directory.

An unencrypted file contains the value and is named after its digest. An encrypted file is a
container named `<key id>-<keyed hash>`, and `<key id>.key` contains the encrypted naming key.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import blake2b
from io import BytesIO
from pathlib import Path

from paxos_ray.storage.backups.container import (
    FRAMED_FORMAT,
    Container,
    ContainerKind,
    ContainerWriter,
    Framing,
)
from paxos_ray.storage.backups.encryption import Encryption, KeyNeeded, PrivateKeys
from paxos_ray.storage.locations import names_in, read_bytes, reading, writing
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.large_values import Content, digest_of

KIND = ContainerKind("large value", "value.json", "value", FRAMED_FORMAT)

KEY_SUFFIX = ".key"

MAX_KEY_BYTES = blake2b.MAX_KEY_SIZE
"""The maximum length of a naming key."""

FILE_NAME = re.compile(r"([0-9a-f]{12}-)?[0-9a-f]{40}|[0-9a-f]{12}\.key")
"""Matches the names of values and naming keys."""


def value_name(digest: str, encryption: Encryption | None) -> str:
    """Return the name of a value's file."""
    return digest if encryption is None else encryption.value_name(digest)


def key_file_of(name: str) -> str | None:
    """Return the naming key's file name for a value file, or None if unencrypted."""
    key_id, separator, _ = name.partition("-")
    return key_id + KEY_SUFFIX if separator else None


@contextmanager
def writing_value(url: str, encryption: Encryption | None) -> Iterator[Callable[[bytes], object]]:
    """Yield a function that appends to a new value file. An error discards the file."""
    with writing(url) as path, path.open("wb") as file:
        if encryption is None:
            yield file.write
            return
        draft = ContainerWriter(file, KIND, Framing(encryption))
        with draft.closed_on_error():
            yield draft.write
        draft.finish({}, sign=bytes)  # the signed state or log contains the value's digest


def write_naming_key(folder: str, encryption: Encryption) -> None:
    """Store the key that a restore needs to find the values in this directory."""
    with writing_value(folder + encryption.id + KEY_SUFFIX, encryption) as write:
        write(encryption.naming_key.encode())


def read_naming_key(url: str, keys: PrivateKeys) -> Encryption:
    """Read a file that `write_naming_key` wrote. Raises `StorageError`, including `KeyNeeded`."""
    (content,) = read_bytes([url])
    naming_key = _decrypt(BytesIO(content), url, keys, MAX_KEY_BYTES)
    return Encryption((), naming_key.decode(errors="ignore"))


def read_value(folder: str, name: str, content: Content, keys: PrivateKeys) -> bytes | None:
    """Read a value, or return None if its file is damaged. Raises `StorageError`."""
    url = folder + name
    if key_file_of(name) is None:
        (value,) = read_bytes([url])
    else:
        with reading(url) as path:
            try:
                value = _decrypt(path, url, keys, content.size)
            except StorageError:
                return None
    return value if digest_of([value]) == content.id else None


def _decrypt(source: Path | BytesIO, url: str, keys: PrivateKeys, limit: int) -> bytes:
    plaintext = BytesIO()
    with Container(source, url, KIND) as file:
        file.unlock(keys)
        if file.content_bytes > limit:  # its description is not signed
            file.fail()
        plaintext.writelines(file.content())
    return plaintext.getvalue()


class ValueIndex:
    """Finds the values in a directory that the given private keys can read.

    Raises `StorageError`.
    """

    def __init__(self, folder: str, keys: PrivateKeys) -> None:
        self.has_locked_values = False
        """Whether some values need another private key."""
        self._names = set(names_in(folder))
        key_files = filter(None, map(key_file_of, filter(FILE_NAME.fullmatch, self._names)))
        self.missing_key_files = sorted(set(key_files) - self._names)
        """Naming keys that are missing even though their values are in the directory."""
        self._encryptions: list[Encryption | None] = [None]
        self._key_error: StorageError | None = None
        for name in sorted(name for name in self._names if name.endswith(KEY_SUFFIX)):
            try:
                self._encryptions.append(read_naming_key(folder + name, keys))
            except KeyNeeded:
                self.has_locked_values = True
            except StorageError as error:
                self._key_error = error

    def find(self, content: Content) -> str | None:
        """Return the name of a value's file, or None if it is missing.

        Raises `StorageError` if an unreadable naming key may be the cause.
        """
        for encryption in self._encryptions:
            if (name := value_name(content.id, encryption)) in self._names:
                return name
        if self._key_error is not None:
            raise self._key_error
        return None
