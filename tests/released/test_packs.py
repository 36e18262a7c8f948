"""Stored packs keep their digests, and are read, compacted and freed."""

import lzma
import pickle

from paxos_ray import testing
from paxos_ray.handles.map import Map
from paxos_ray.wire.large_values import REFERENCES_MAP, digest_of
from tests.released.groups import adopt
from tests.released.packs import FILE


def test_items_in_stored_packs_are_read_and_moved(source_of):
    group, references, pieces = pickle.loads(lzma.decompress(FILE.read_bytes()))
    assert [digest_of(list(each.values())) for each in pieces.values()] == list(pieces)
    with testing.island() as island:
        island._server.value_stores._pieces.update(pieces)
        keys = Map(island._client, REFERENCES_MAP)
        for key, reference in references.items():
            keys.put(key, reference)
        adopt(island, "shelves", pickle.loads(group))
        shelves = island.actors("shelves", source_of(FILE.with_suffix("")).Shelf)
        expected = {n: (bytes([2 if n < 70 else 1, n]), 65_536) for n in range(100)}
        assert shelves["a"].contents() == expected
        shelves["a"].fill(range(70), 3)
        assert keys.count() == 2 and not any(map(keys.contains, references))
        assert shelves.inspect_items("a", "boxes", after=98) == {99: bytes([1, 99]) * 32_768}
        shelves.delete("a")
        assert keys.count() == 0
