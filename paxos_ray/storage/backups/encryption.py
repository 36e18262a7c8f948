"""Encrypts backups and archives with age. Writers hold only public keys.

Also finds age keys in a key file or an argument, and explains why the others cannot be used. Error
messages never quote an invalid key, because it may be a mistyped private one.
"""

import codecs
import os
import re
import secrets
from collections.abc import Sequence
from functools import cached_property
from hashlib import blake2b
from importlib import import_module
from pathlib import Path
from typing import Any

from paxos_ray.storage.paths import PathName
from paxos_ray.wire.errors import InvalidArgument, StorageError

type KeySources = PathName | Sequence[PathName]
"""A private key or the path of a key file, or several of them."""

_MAX_KEY_FILE_BYTES = 1 << 20

_PUBLIC_KEY_ADVICE = "pass an age public key such as 'age1…', which `age-keygen -y KEY_FILE` prints"
_PATH_MISTAKE = "a path instead of a key: pass the file's text"

PRIVATE_PREFIX = "AGE-SECRET-KEY-"

_NEW_KEY_ADVICE = (
    "Only age's X25519 keys are supported. To create one, use pyrage.x25519.Identity.generate()"
)

_ENCODING_MARKS = re.compile("[\0\ufeff\ufffd\udcfe\udcff]")
"""What remains of UTF-16 and byte order marks after a shell or another encoding has read them."""

_UNSUPPORTED = {
    r"^(AGE-SECRET-KEY-PQ-1|age1pq1)": "a post-quantum key, which pyrage cannot use",
    r"^(AGE-PLUGIN-|age1[\w.+-]{1,30}1\w{20})": "a plugin's key",
    r"^(-----BEGIN [A-Z ]*PRIVATE KEY|(sk-)?(ssh|ecdsa)-\S+ )": "an SSH key",
    r"^(-----BEGIN AGE ENCRYPTED|age-encryption\.org/)": (
        "a key that is protected by a passphrase, which `age -d` removes"
    ),
}


class KeyNeeded(StorageError):
    """None of the available keys can decrypt a file. This does not imply damage."""


def load_pyrage() -> Any:
    """Import pyrage. Raises `KeyNeeded` if it is not installed."""
    try:
        return import_module("pyrage")
    except ImportError:
        advice = "the pyrage package is not installed: pip install 'pyrage>=1.4,<2'"
        raise KeyNeeded("encryption", advice) from None


def parse_recipients(encrypt_to: object) -> tuple[str, ...]:
    """Validate the `encrypt_to` argument and return its public keys, sorted."""
    if encrypt_to is None:
        return ()
    keys: Sequence[Any] = encrypt_to if isinstance(encrypt_to, list | tuple) else [encrypt_to]
    if any(isinstance(key, os.PathLike) for key in keys):
        raise InvalidArgument(f"encrypt_to contains {_PATH_MISTAKE}")
    if not keys or not all(isinstance(key, str) for key in keys):
        raise InvalidArgument(
            f"encrypt_to must be a string or a non-empty list of them: {_PUBLIC_KEY_ADVICE}"
        )
    return tuple(sorted({recipient for text in keys for recipient in _recipients_in(text)}))


def _recipients_in(text: str) -> list[str]:
    """Skips no unusable key, because its owner would find out only when a restore fails."""
    if PRIVATE_PREFIX in text.upper():
        raise InvalidArgument(f"encrypt_to contains a private key: {_PUBLIC_KEY_ADVICE}")
    if not (lines := key_lines(text)):
        raise InvalidArgument(f"encrypt_to contains a string without a key: {_PUBLIC_KEY_ADVICE}")
    pyrage = load_pyrage()
    try:
        return [str(pyrage.x25519.Recipient.from_str(line)) for line in lines]
    except pyrage.RecipientError, UnicodeError:
        invalid = f"an invalid or mistyped key: {_PUBLIC_KEY_ADVICE}"
        mistake = unsupported_key_in(text) or (_PATH_MISTAKE if looks_like_path(text) else invalid)
        raise InvalidArgument(f"encrypt_to contains {mistake}") from None


def new_naming_key() -> str:
    """Generate a key for `Encryption.naming_key`."""
    return secrets.token_hex(32)


class Encryption:
    """Encrypts to the public keys `recipients`.

    A large value's digest would let anyone confirm a guess of its content, so its file is named by
    a keyed hash instead. The `naming_key` is random, is stored only encrypted outside the island,
    and decrypts nothing. It changes whenever the recipients do, so `id` identifies both."""

    def __init__(self, recipients: Sequence[str], naming_key: str) -> None:
        self.recipients = recipients
        self.naming_key = naming_key
        self.id = self._hash("id")[:12]

    def encrypt(self, plaintext: bytes) -> bytes:
        """Return an age file with this content."""
        pyrage = load_pyrage()
        recipients = [pyrage.x25519.Recipient.from_str(key) for key in self.recipients]
        ciphertext: bytes = pyrage.encrypt(plaintext, recipients)
        return ciphertext

    def value_name(self, digest: str) -> str:
        """Return the file name for the large value with this digest."""
        return f"{self.id}-{self._hash(digest)}"

    def _hash(self, text: str) -> str:
        return blake2b(text.encode(), key=self.naming_key.encode(), digest_size=20).hexdigest()


class PrivateKeys:
    """The private keys passed as `decrypt_with`.

    Key files are read on first use, so a server needs its key file only when it restores.
    """

    def __init__(self, decrypt_with: KeySources | None = None) -> None:
        self._given: list[Any] = []
        self._paths: dict[str, str] = {}  # keyed by the label used in errors
        if decrypt_with is None:
            return
        sources = decrypt_with if isinstance(decrypt_with, list | tuple) else [decrypt_with]
        for number, source in enumerate(sources, 1):
            label = f"entry {number} of decrypt_with" if len(sources) > 1 else "decrypt_with"
            text = os.fspath(source) if isinstance(source, os.PathLike) else source
            if not isinstance(text, str) or not text or "\0" in text:
                raise InvalidArgument(
                    "decrypt_with must be an age private key, the path of a key file, or a list "
                    "of them"
                )
            if PRIVATE_PREFIX in text.upper() and not os.path.exists(text):
                self._given += _parse_identities(text, label)
            else:
                self._paths[label] = os.path.expanduser(text)

    @cached_property
    def identities(self) -> dict[str, Any]:
        """The private keys, by public key. Raises `KeyNeeded` or `InvalidArgument`."""
        from_files = [
            identity
            for label, path in self._paths.items()
            for identity in _read_key_file(path, label)
        ]
        return {str(identity.to_public()): identity for identity in self._given + from_files}

    def can_decrypt(self, recipients: Sequence[str]) -> bool:
        """Return whether a file with these recipients (none if unencrypted) is readable."""
        return not recipients or any(key in self.identities for key in recipients)

    def require(self, recipients: Sequence[str], url: str) -> None:
        """Raise `KeyNeeded` unless the file at `url` with these recipients is readable."""
        if not self.can_decrypt(recipients):
            given = f", not to {', '.join(self.identities)}" if self.identities else ""
            raise KeyNeeded(
                url,
                f"it is encrypted to {', '.join(recipients)}{given}: pass the matching private "
                "key or its file as decrypt_with (--decrypt-with)",
            )

    def decrypt(self, ciphertext: bytes) -> bytes:
        """Decrypt an age file. Raises `ValueError` or `OSError` if it is damaged."""
        pyrage = load_pyrage()
        try:
            plaintext: bytes = pyrage.decrypt(ciphertext, list(self.identities.values()))
        except pyrage.DecryptError as error:
            raise ValueError(str(error)) from None
        return plaintext


NO_KEYS = PrivateKeys()


def _read_key_file(path: str, label: str) -> list[Any]:
    try:
        with Path(path).open("rb") as file:
            content = file.read(_MAX_KEY_FILE_BYTES)
    except OSError as error:
        if mistake := _wrong_key_in(path):
            raise KeyNeeded(label, f"it contains {mistake}") from None
        raise KeyNeeded(
            label,
            f"the key file cannot be read ({error.strerror}): pass the path of a key file, or a "
            f"private key, which starts with {PRIVATE_PREFIX}. A passphrase cannot be used",
        ) from None
    return _parse_identities(decode_key_file(content), f"the key file {path}")


def _wrong_key_in(text: str) -> str | None:
    """Describe what the text contains instead of an X25519 private key, if it is another key."""
    if looks_like_public_key(text):
        return f"a public key: pass the private key, which starts with {PRIVATE_PREFIX}"
    return unsupported_key_in(text)


def _parse_identities(text: str, source: str) -> list[Any]:
    pyrage = load_pyrage()
    try:
        identities = [pyrage.x25519.Identity.from_str(key) for key in private_keys_in(text)]
    except pyrage.IdentityError:
        raise InvalidArgument(
            f"{source} contains a truncated or mistyped private key: copy it again"
        ) from None
    if identities:
        return identities
    if mistake := _wrong_key_in(text):
        raise InvalidArgument(f"{source} contains {mistake}")
    if looks_like_path(text):
        raise InvalidArgument(f"{source} contains a path instead of a key: pass that path itself")
    raise InvalidArgument(
        f"{source} must contain age private keys ({PRIVATE_PREFIX}1…), one per line"
    )


def decode_key_file(content: bytes) -> str:
    """Decode a key file. Windows PowerShell saves a command's output as UTF-16."""
    is_utf_16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return content.decode("utf-16" if is_utf_16 else "utf-8", errors="replace")


def key_lines(text: str) -> list[str]:
    """Return a key file's lines without comments or blanks."""
    lines = map(str.strip, _ENCODING_MARKS.sub("", text).splitlines())
    return [line for line in lines if line and not line.startswith("#")]


def private_keys_in(text: str) -> list[str]:
    """Return the X25519 private keys in a key file, which may also contain other kinds."""
    return re.findall(rf"{PRIVATE_PREFIX}1\w*", "\n".join(key_lines(text)), re.IGNORECASE)


def unsupported_key_in(text: str) -> str | None:
    """Describe a kind of key that the text contains and that cannot be used, if there is one."""
    lines = "\n".join(key_lines(text))
    for pattern, kind in _UNSUPPORTED.items():
        if re.search(pattern, lines, re.IGNORECASE | re.MULTILINE):
            return f"{kind}. {_NEW_KEY_ADVICE}"
    return None


def looks_like_path(text: str) -> bool:
    """Return whether the text is probably a file's path rather than its content."""
    lines = key_lines(text)
    return len(lines) == 1 and any(character in lines[0] for character in "/.")


def looks_like_public_key(text: str) -> bool:
    """Return whether the text starts with an age public key."""
    return re.match(r"age1\w{50}", "\n".join(key_lines(text))) is not None
