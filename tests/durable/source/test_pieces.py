"""The tree of pieces, whose digests are stored."""

import pytest

from paxos_ray import UpgradeNeeded
from paxos_ray.durable.source.pieces import SourceFiles, is_metadata, read_files, read_listings
from paxos_ray.machines.actors.schema.source_rows import Piece, children_of
from paxos_ray.machines.user_code.applications import module_of

PIECE_BYTES = 256 << 10


def reader(pieces):
    return lambda digests: {digest: pieces[digest] for digest in digests}


@pytest.mark.parametrize(
    ("size", "children"),
    [
        (0, 0),
        (PIECE_BYTES, 0),
        (PIECE_BYTES + 1, 1),
        (2 * PIECE_BYTES, 1),
        (2 * PIECE_BYTES + 1, 2),
    ],
)
def test_a_file_is_cut_into_pieces_and_joined_again(size, children):
    files = SourceFiles({"data": (bytes(range(251)) * 2_100)[:size], "b": b"", "a\udcff": b"1"})
    assert len(list(children_of(files.tree.pieces[files.digests["data"]]))) == children
    read = read_files(reader(files.tree.pieces), files.digest)
    assert (read, list(read.contents)) == (files, ["a\udcff", "b", "data"])


def test_the_digest_matches_earlier_releases_in_any_order():
    contents = {f"shop/{number}.py": b"%d" % number for number in range(99)}
    contents["large"] = bytes(PIECE_BYTES + 1)
    digests = {SourceFiles(dict(order(contents.items()))).digest for order in (list, reversed)}
    assert digests == {"3f743403d172c6d514e298958c7b3dbd46ce76d9069233a5036306c6822584bf"}


def test_a_later_format_is_rejected():
    with pytest.raises(UpgradeNeeded):
        read_listings(reader({"root": Piece(b"", b"source 2")}), "root")


@pytest.mark.parametrize(
    ("name", "module"),
    [
        ("a.py", "a"),
        ("a/__init__.py", "a"),
        ("a/b/c.py", "a.b.c"),
        ("a/b.cpython-311-x86_64-linux-gnu.so", "a.b"),
        ("a/b.txt", None),
        ("a/b.old.py", None),
        ("a.libs/b.so", None),
        ("a/py", None),
    ],
)
def test_the_module_of_a_file(name, module):
    assert module_of(name) == module


def test_only_a_top_level_folder_has_metadata():
    names = "a.dist-info/METADATA", "a/b.dist-info/METADATA", "a/METADATA"
    assert list(map(is_metadata, names)) == [True, False, False]
