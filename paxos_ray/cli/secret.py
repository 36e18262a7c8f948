"""The secret that a command uses for its island: from a file, else from the environment."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import paxos_ray
from paxos_ray.cli import folders
from paxos_ray.cli.encodings import decode_with_bom

T = TypeVar("T")

path: Path | None = None
"""The absolute path of the secret file, if the command was given one."""

_candidates: list[bytes] = []


def load(file: Path | None) -> None:
    """Use the content of `file` as the secret from now on, without a line break at its end."""
    global _candidates, path
    path = None if file is None else file.absolute()
    _candidates = [] if file is None else candidates(file.read_bytes())


def candidates(content: bytes) -> list[bytes]:
    """The possible secrets in the content of a file, the most likely first.

    An editor may have added a byte-order mark, which is not part of the secret. But earlier
    releases included it, so an island may have been launched with it: that is the second candidate.
    """
    whole = _without_line_break(content)
    text = decode_with_bom(content)
    if text is None:
        return [whole]
    return [_without_line_break(text.encode("utf-8", "surrogatepass")), whole]


def current() -> bytes | None:
    """The secret from the file; None if there is no file."""
    return _candidates[0] if _candidates else None


def attach(name: str) -> paxos_ray.Island:
    """Attach to the island `name` with the secret."""
    return try_candidates(lambda secret: folders.attach(name, secret))


def try_candidates(call: Callable[[bytes | None], T]) -> T:
    """Call `call` with each possible secret until the island accepts one, and return its result.
    From then on, `current` returns that secret."""
    while len(_candidates) > 1:
        try:
            return call(_candidates[0])
        except (paxos_ray.WrongSecret, paxos_ray.InvalidArgument):
            del _candidates[0]
    return call(current())


def _without_line_break(content: bytes) -> bytes:
    return content.removesuffix(b"\n").removesuffix(b"\r")
