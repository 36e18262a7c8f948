"""Identifies a handle's island and signs calls with a key derived from its secret.

An island's name can be reused after a shutdown. A handle therefore also stores the root of its
island's cluster ID, which survives a recovery but differs for a new island.

The island's key is derived from its secret and name. A separate key for each purpose is derived
from that key and the root. Keys never appear in a `repr`. Without a secret, nothing is signed.
"""

import hmac
import os
from collections.abc import Iterable
from functools import cached_property
from hashlib import blake2b
from typing import Any

from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import InvalidArgument, SecretNeeded, WrongSecret

SECRET_VARIABLE = "PAXOS_RAY_SECRET"
"""The environment variable that provides the secret if none is passed."""

MIN_SECRET_BYTES = 16
"""The minimum length of a secret."""

MARK = b"\xa8"
"""Signed data starts with this byte, followed by the signature."""

_SIGNATURE_BYTES = 16
_HEAD_BYTES = 1 + _SIGNATURE_BYTES
_KEY_BYTES = 32

_ADVICE = (
    f"pass secret= to launch, attach or recover, or set {SECRET_VARIABLE}; on the command line, "
    "`paxos-ray --secret-file FILE …`"
)
WHITESPACE_ADVICE = (
    "Spaces and line breaks count as part of a secret. So does a final newline in secret= or "
    f"{SECRET_VARIABLE}, but --secret-file drops it, so one file can yield two different secrets"
)
_MISMATCH = (
    f"wrong secret, or the handle belongs to another island with this name: {_ADVICE}. "
    f"{WHITESPACE_ADVICE}"
)


class Credentials:
    """Identifies the island that a handle belongs to and authorizes calls to it.

    Credentials are pickled along with handles, unencrypted.

    Args:
        key: The key derived from the island's secret, or None if it has no secret.
        root: The root of the island's cluster ID. This is `""` if the ID is not known yet or the
            handle was pickled by a release without roots. Such a handle belongs to whichever island
            has the name when the handle is used.
    """

    def __init__(self, key: bytes | None = None, root: str = "") -> None:
        self._key = key
        self.secret = key is not None
        """Whether the island has a secret."""
        self.root = root
        """The root of the island's cluster ID, or `""` if it is unknown."""
        self._keyed_hashes: dict[str, Any] = {}  # keyed by purpose; copied for each message

    def __repr__(self) -> str:
        return f"Credentials({'none' if self._key is None else 'hidden'})"

    def __reduce__(self) -> tuple[Any, ...]:
        return Credentials, (self._key, self.root)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Credentials):
            return NotImplemented
        same = hmac.compare_digest(self._key or b"", other._key or b"")
        return same and self.root == other.root

    def __hash__(self) -> int:
        return hash((self._key, self.root))

    def under(self, republic: str) -> Credentials:
        """Return credentials with the same key for a cluster ID, where `""` means unknown."""
        return Credentials(self._key, root_of(republic))

    @cached_property
    def introductory(self) -> Credentials:
        """Credentials for calls made before the cluster ID is known."""
        return self.under("")

    def sign(self, purpose: str, *pieces: bytes) -> bytes:
        """Concatenate `pieces`, and sign the result for `purpose` if there is a secret.

        The data must not start with `MARK`. Without a secret, it would be mistaken for signed data.
        """
        if self._key is None:
            return pieces[0] if len(pieces) == 1 else b"".join(pieces)
        return b"".join((MARK, self._signature(purpose, pieces), *pieces))

    def verify(self, purpose: str, signed: object) -> bytes | memoryview:
        """Verify that `signed` was signed for `purpose` and return its payload.

        Raises `SecretNeeded`, `WrongSecret` or `InvalidArgument` before the payload is decoded.
        """
        if not isinstance(signed, bytes):
            if self._key is not None:
                raise SecretNeeded(f"this island has a secret: {_ADVICE}")
            raise InvalidArgument("the arguments of an island's actors must be sealed bytes")
        marked = signed[:1] == MARK
        if self._key is None:
            if marked:
                raise WrongSecret(
                    "this island was launched without a secret: omit the secret and unset "
                    f"{SECRET_VARIABLE}, or launch the island with one"
                )
            return signed
        if not marked or len(signed) < _HEAD_BYTES:
            raise SecretNeeded(f"this island has a secret: {_ADVICE}")
        body = memoryview(signed)[_HEAD_BYTES:]
        if not hmac.compare_digest(signed[1:_HEAD_BYTES], self._signature(purpose, (body,))):
            raise WrongSecret(_MISMATCH)
        return body

    def verify_pieces(self, purpose: str, head: bytes, pieces: Iterable[bytes]) -> None:
        """Verify a payload that may not fit in memory. `head` is what `sign` put before it.

        Raises `SecretNeeded` or `WrongSecret`.
        """
        if self._key is None or not head.startswith(MARK):
            self.verify(purpose, head)  # passes only if there is no secret and no signature
        elif not hmac.compare_digest(head[1:], self._signature(purpose, pieces)):
            raise WrongSecret(_MISMATCH)

    def _signature(self, purpose: str, pieces: Iterable[bytes | memoryview]) -> bytes:
        keyed = self._keyed_hashes.get(purpose)
        if keyed is None:
            assert self._key is not None
            context = f"{self.root}\0{purpose}".encode()
            key = blake2b(
                context, key=self._key, digest_size=_KEY_BYTES, person=b"paxos_ray part"
            ).digest()
            keyed = blake2b(key=key, digest_size=_SIGNATURE_BYTES, person=b"paxos_ray sign")
            self._keyed_hashes[purpose] = keyed
        mac = keyed.copy()
        for piece in pieces:
            mac.update(piece)
        digest: bytes = mac.digest()
        return digest


def root_of(republic: str) -> str:
    """Return the root of a cluster ID. Recovery changes the ID but keeps its root."""
    return republic.partition("+")[0]


def recovery_count(republic: str) -> int:
    """Return how many times the island with this cluster ID has been recovered."""
    number = republic.partition("+")[2].partition("-")[0]
    return int(number) if number.isdigit() else 0


NO_SECRET = Credentials()
"""The credentials for islands without a secret."""


def credentials_of(island: str, secret: str | bytes | None) -> Credentials:
    """Derive an island's credentials from `secret`, or from the environment if it is None.

    Raises:
        InvalidArgument: The secret has the wrong type or is too short. The message does not reveal
            it.
    """
    source = (os.environ.get(SECRET_VARIABLE) or None) if secret is None else secret
    if source is None:
        return NO_SECRET
    if not isinstance(source, str | bytes):
        raise InvalidArgument(f"a secret must be a string or bytes, not {type(source).__name__}")
    # Under an ASCII locale, Python reads the non-ASCII bytes of a variable as surrogates.
    encoded = source.encode(errors="surrogateescape") if isinstance(source, str) else source
    if len(encoded) < MIN_SECRET_BYTES:
        raise InvalidArgument(
            f"a secret must be at least {MIN_SECRET_BYTES} bytes long, not {len(encoded)}"
        )
    master_key = blake2b(encoded, digest_size=64, person=b"paxos_ray secret").digest()
    island_key = blake2b(
        island.encode(), key=master_key, digest_size=_KEY_BYTES, person=b"paxos_ray island"
    )
    return Credentials(island_key.digest())


keep_names(__name__)
