"""Large values as bytes, and back."""

import pickle
from array import array
from typing import Any

import numpy as np
import pytest

from paxos_ray.wire.large_values import (
    OUT_OF_BAND_BYTES,
    Content,
    PackedValue,
    digest_of,
    unpack_value,
)

VALUES: dict[str, Any] = {
    "nothing": None,
    "text": "ä" * 100_000,
    "nested": {"weights": [np.arange(50_000.0), np.zeros(3)], "name": "v7", "by": ("a", 1)},
    "transposed": np.arange(40_000).reshape(200, 200).T,
    "part": np.arange(400_000)[::3],
    "records": np.zeros(20_000, [("a", "i4"), ("b", "U3")]),
    "empty": np.zeros((0, 5)),
    "array": array("d", range(30_000)),
}


@pytest.mark.parametrize("name", VALUES)
@pytest.mark.parametrize("piece_bytes", [1 << 20, 1_000])
def test_a_value_comes_back(name: str, piece_bytes: int) -> None:
    value = VALUES[name]
    packed = PackedValue(value, piece_bytes)
    pieces, content = list(packed.pieces()), packed.content
    assert {len(piece) for piece in pieces[:-1]} <= {piece_bytes}
    assert (len(pieces), sum(map(len, pieces))) == (content.pieces, content.size)
    assert digest_of(pieces) == content.id
    found = unpack_value(bytearray().join(pieces))
    assert type(found) is type(value)
    np.testing.assert_equal(found, value)


def test_large_arrays_are_not_copied() -> None:
    weights = np.ones(OUT_OF_BAND_BYTES)
    packed = PackedValue({"weights": weights, "small": np.ones(2)})
    assert len(packed.pickle) < OUT_OF_BAND_BYTES
    content = bytearray().join(packed.pieces())
    found = unpack_value(content)["weights"]
    assert found.flags.aligned
    found[0] = 5  # like any other array
    assert np.shares_memory(found, np.frombuffer(content, np.uint8))


def test_equal_values_have_one_content() -> None:
    one, other = ({"weights": np.arange(100_000), "name": "v7"} for _ in range(2))
    assert PackedValue(one).content == PackedValue(other).content
    other["weights"][7] = 0
    assert PackedValue(one).content != PackedValue(other).content


def test_what_cannot_be_pickled_is_rejected() -> None:
    with pytest.raises(TypeError, match="generator"):
        PackedValue(each for each in "abc")


def test_a_mention_stands_for_a_content() -> None:
    content = PackedValue(b"x").content
    assert Content.from_reference(content.reference) == content
    assert Content.from_reference(pickle.loads(pickle.dumps(content.reference))) == content
    assert Content.from_reference([2, *content]) is None, "of a later release"
    assert Content.from_reference("text") is None
