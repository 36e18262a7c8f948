"""New stored files hold no path of the machine that wrote them."""

from __future__ import annotations

import json
import lzma
import pickle
import re
import subprocess
import sys
from base64 import b85decode, b85encode
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.released.paths import NEUTRAL

HERE = Path(__file__).parent
ROOT = HERE.parents[1]

PUBLISHED = {
    *(f"0.{minor}.0" for minor in range(1, 13)),
    *("actor-state-3", "deployment-2", "journal-1", "journal-2"),
    *("storage-1", "storage-2", "storage-3"),
}
"""Releases up to 0.12.0 wrote these with paths, and they must stay as they are. Add no others."""

# In a pickle any byte can come before a path, so a path is recognised by its first directory.
TOPS = {"home", "mnt", "opt", "root", "srv", "tmp", "Users", "usr", "var"}
TOPS |= {Path(folder).parts[1] for folder in (HERE, sys.prefix, sys.base_prefix)}
PATH = re.compile(rf"/(?:{'|'.join(map(re.escape, TOPS))})/[\w./-]+".encode())


def decoded(content: bytes) -> Iterator[bytes]:
    """The content of a file, and what it has compressed or in strings of base 85."""
    yield content
    with suppress(lzma.LZMAError):
        yield lzma.decompress(content)
    for string in re.findall(rb'"([^"\s]{20,})"', content):
        with suppress(ValueError):
            yield b85decode(string)


def paths_in(content: bytes) -> set[str]:
    found = {path.decode() for each in decoded(content) for path in PATH.findall(each)}
    return {path for path in found if not path.startswith(NEUTRAL)}


def test_no_new_stored_file_has_a_path() -> None:
    names = [file.relative_to(HERE) for file in HERE.rglob("*") if file.is_file()]
    new = [
        name
        for name in names
        if name.parts[0] not in PUBLISHED
        and {"__pycache__", ".ruff_cache"}.isdisjoint(name.parts)
        and not (len(name.parts) == 1 and name.suffix in (".py", ".md"))
    ]
    assert Path("journal-3", "orders.pickle") in new
    assert {name: paths for name in new if (paths := paths_in((HERE / name).read_bytes()))} == {}


def test_a_path_is_found_in_each_encoding() -> None:
    path = "/home/ann/shop.py"
    pickled = pickle.dumps(["a" * 100, path])
    as_json = json.dumps({"snapshot": b85encode(pickled).decode()}).encode()
    for content in (pickled, lzma.compress(pickled), as_json):
        assert paths_in(content) == {path}


WRITER = """
import collections, sys, tempfile, cloudpickle
from tests.released.paths import run_neutrally

def main():
    point = collections.namedtuple("Point", "x y")
    stored = point._make.__func__, cloudpickle.__file__, tempfile.gettempdir() + "/shop"
    sys.stdout.buffer.write(cloudpickle.dumps(stored))

"""


@pytest.mark.parametrize(("call", "has_paths"), [("main()", True), ("run_neutrally(main)", False)])
def test_a_neutral_writer_stores_no_path(call: str, has_paths: bool) -> None:
    written = subprocess.check_output([sys.executable, "-c", WRITER + call], cwd=ROOT)
    assert b"/collections/__init__.py" in written
    assert bool(paths_in(written)) == has_paths
