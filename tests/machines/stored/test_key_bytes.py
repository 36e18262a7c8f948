"""Keys as bytes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_ray.machines.stored.file_rows import key_from_bytes, key_to_bytes

STRINGS = st.text(st.sampled_from("\0\1s\x7f\xff\ud7ff\ud83d\ude00\ue000\U0001f600"), max_size=4)
POWERS = st.builds(
    lambda sign, length, offset: sign * 256**length + offset,
    st.sampled_from((-1, 1)),
    st.sampled_from((0, 1, 8, 253, 254, 255, 256)),
    st.integers(-1, 1),
)
INTEGERS = POWERS | st.integers()
# Bounds of ranges are shorter than the keys.
TUPLES = st.builds(
    lambda parts, length: parts[:length],
    st.tuples(STRINGS, INTEGERS, STRINGS, STRINGS),
    st.integers(0, 4),
)


@given(st.lists(STRINGS) | st.lists(INTEGERS) | st.lists(TUPLES))
def test_bytes_sort_as_their_keys_do(keys):
    assert list(map(key_from_bytes, sorted(map(key_to_bytes, keys)))) == sorted(keys)


def test_the_bytes_are_a_stored_format():
    assert key_to_bytes(("a\0é", 0, 258, -1)) == b"(sa\0\xff\xc3\xa9\0n\0n\2\1\2-\xfe\xfe"


@pytest.mark.parametrize("key", [True, 1.0, b"a", None, ("a", ("b",))])
def test_a_key_that_would_not_round_trip_is_rejected(key):
    with pytest.raises(TypeError, match="a key cannot contain"):
        key_to_bytes(key)
