"""Reads backup and archive files without using the package's code, and generates age keys."""

import json
from pathlib import Path
from typing import NamedTuple
from zipfile import ZipFile, is_zipfile

import pyrage
import zstandard


class KeyPair(NamedTuple):
    public: str
    private: str


def new_key() -> KeyPair:
    identity = pyrage.x25519.Identity.generate()
    return KeyPair(str(identity.to_public()), str(identity))


def description_of(path):
    with ZipFile(path) as file:
        (name,) = (name for name in file.namelist() if name.endswith(".json"))
        return json.loads(file.read(name))


def unpacked_members(path, private_key: str | None = None) -> list[bytes]:
    """Return a ZIP file's decompressed members, or the contents of any other file."""
    if not is_zipfile(path):
        return [Path(path).read_bytes()]
    members = []
    with ZipFile(path) as file:
        for name in file.namelist():
            member = file.read(name)
            if private_key and name.endswith(".age"):
                member = pyrage.decrypt(member, [pyrage.x25519.Identity.from_str(private_key)])
            is_compressed = member.startswith(zstandard.FRAME_HEADER)
            members.append(zstandard.decompress(member) if is_compressed else member)
    return members
