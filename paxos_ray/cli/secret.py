"""Loads a command's island secret from a file, falling back to the environment."""

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import paxos_ray
from paxos_ray.cli import folders

path: Path | None = None
"""The absolute path of the secret file, if the command was given one."""

_candidates: list[bytes] = []


def load(file: Path | None) -> None:
    """Use the contents of `file`, without a trailing newline, as the secret from now on."""
    global _candidates, path
    path = None if file is None else file.absolute()
    _candidates = [] if file is None else candidates(file.read_bytes())


def candidates(content: bytes) -> list[bytes]:
    """Return the possible secrets in a file's contents, most likely first.

    An editor may have added a byte-order mark, which is not part of the secret. Earlier releases
    included the mark, and an island may have been launched that way, so the second candidate keeps
    it.
    """
    whole = _without_line_break(content)
    encoding = json.detect_encoding(content)
    if encoding in ("utf-8-sig", "utf-16", "utf-32"):  # these have a byte-order mark
        with suppress(UnicodeDecodeError):
            return [_without_line_break(content.decode(encoding).encode()), whole]
    return [whole]


def current() -> bytes | None:
    """Return the secret from the file, or None if there is no file."""
    return _candidates[0] if _candidates else None


def attach(name: str) -> paxos_ray.Island:
    """Attach to the named island using the secret."""
    return try_candidates(lambda secret: folders.attach(name, secret))


def try_candidates[T](call: Callable[[bytes | None], T]) -> T:
    """Try `call` with each candidate secret until one is accepted, and return the result.

    From then on, `current` returns the accepted secret.
    """
    while len(_candidates) > 1:
        try:
            return call(_candidates[0])
        except paxos_ray.WrongSecret, paxos_ray.InvalidArgument:
            del _candidates[0]
    return call(current())


def _without_line_break(content: bytes) -> bytes:
    return content.removesuffix(b"\n").removesuffix(b"\r")
