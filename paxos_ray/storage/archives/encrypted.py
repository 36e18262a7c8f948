"""Keep plaintext out of an encrypted archive.

An archive is either encrypted from the start or not at all, and a marker file records that it is
encrypted. Earlier releases ignore the encryption settings, but they mistake the marker for a later
island's directory and therefore refuse to write to the archive.
"""

from paxos_ray.storage.archives.layout import ENCRYPTION_MARKER, files, folders
from paxos_ray.storage.locations import names_in, write_bytes
from paxos_ray.wire.errors import StorageError


def key_id_of(span: str) -> str | None:
    """Return a span's `Encryption.id`, or None if it is not encrypted."""
    return span.partition("_")[2] or None


def check_encryption(url: str, encrypts: bool) -> None:
    """Raise `StorageError` if a writer would mix plaintext and ciphertext in this archive."""
    is_encrypted = _is_encrypted(url)
    if is_encrypted and not encrypts:
        raise StorageError(
            url,
            "the archive is encrypted: pass its public key as encrypt_to (--encrypt-to), or "
            "use another location for an unencrypted archive",
        )
    if encrypts and is_encrypted is False:
        raise StorageError(
            url,
            "the archive is not encrypted, so encrypt_to would leave its data readable: use a new "
            "location, and delete this one when you no longer need it. To drop the keys of an "
            "earlier start, pass encrypt_to=False (--no-encrypt)",
        )


def mark_encrypted(url: str) -> None:
    """Write the marker if it is missing.

    Raises `StorageError` if the archive contains plaintext.
    """
    if ENCRYPTION_MARKER not in names_in(url):
        check_encryption(url, encrypts=True)
        write_bytes(f"{url.rstrip('/')}/{ENCRYPTION_MARKER}", b"This archive is encrypted.\n")


def _is_encrypted(url: str) -> bool | None:
    """Return whether the archive is encrypted, or None if it is empty.

    Falls back to the span IDs in case the marker was deleted.
    """
    names = names_in(url)
    if ENCRYPTION_MARKER in names:
        return True
    for folder in reversed(folders(url) if names else []):
        if listed := files(folder):
            return any(key_id_of(file.span) for file in listed)
    return None
