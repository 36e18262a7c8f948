"""Keeps plaintext out of an encrypted archive. An archive is encrypted from its start or never.

A marker file records that an archive is encrypted. Earlier releases ignore the encryption settings,
but they take the marker for the folder of a later island and so refuse to write there."""

from __future__ import annotations

import uuid

from paxos_ray.storage.archives.layout import ENCRYPTION_MARKER, files, folders
from paxos_ray.storage.backups.encryption import Encryption
from paxos_ray.storage.locations import names_in, write_bytes
from paxos_ray.wire.errors import StorageError


def new_span(encryption: Encryption | None) -> str:
    """Generate a span id. All files of a span have the same keys, and its id ends with theirs."""
    return uuid.uuid4().hex[:8] + ("" if encryption is None else f"_{encryption.id}")


def key_id_of(span: str) -> str | None:
    """The `Encryption.id` of a span, or None if it is not encrypted."""
    return span.partition("_")[2] or None


def check_encryption(url: str, encrypts: bool) -> None:
    """Raise `StorageError` if a writer would mix plaintext and ciphertext in this archive."""
    is_encrypted = _is_encrypted(url)
    if is_encrypted and not encrypts:
        raise StorageError(
            url,
            "the archive is encrypted: pass its public key as encrypt_to (--encrypt-to) on every "
            "start, or use another location for an unencrypted archive",
        )
    if encrypts and is_encrypted is False:
        raise StorageError(
            url,
            "the archive is not encrypted, so encrypt_to would leave its data readable: use a new "
            "location, and delete this one when you no longer need it",
        )


def mark_encrypted(url: str) -> None:
    """Write the marker if it is missing. Raises `StorageError` if the archive has plaintext."""
    if ENCRYPTION_MARKER not in names_in(url):
        check_encryption(url, encrypts=True)
        write_bytes(f"{url.rstrip('/')}/{ENCRYPTION_MARKER}", b"This archive is encrypted.\n")


def _is_encrypted(url: str) -> bool | None:
    """Returns None for an empty archive. If the marker was deleted, the span ids still tell."""
    names = names_in(url)
    if ENCRYPTION_MARKER in names:
        return True
    for folder in reversed(folders(url) if names else []):
        if listed := files(folder):
            return any(key_id_of(file.span) for file in listed)
    return None
