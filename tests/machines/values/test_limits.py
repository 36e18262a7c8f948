"""The size of a value: its parts, bytes and depth, however it is nested."""

from typing import Any

import pytest

from paxos_ray.machines.values import limits
from paxos_ray.machines.values.limits import size_of


@pytest.mark.parametrize(
    ("value", "size"),
    [
        ([], (1, 0, 1, False)),
        (["abc", b"d", bytearray(b"ef"), 1 << 80, None, 1.5, True], (8, 16, 1, False)),
        ([("abc", 1 << 80), []], (5, 13, 2, False)),
        ([("abc", ["d"])], (5, 4, 3, False)),
        ({"a": ("b", {"c"})}, (6, 3, 3, False)),
    ],
)
def test_a_value_has_a_size(value: Any, size: Any) -> None:
    assert size_of(value) == size
    depth = size[2]
    assert size_of(value, depth) == size
    assert size_of(value, depth - 1) is None


def test_a_shared_part_counts_each_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_PARTS", 31)
    monkeypatch.setattr(limits, "MAX_BYTES", 20)
    shared = ["ab", 1]
    assert size_of([shared] * 10) == (31, 20, 2, False)
    assert size_of([shared] * 11) is None
    assert size_of([[1, 2]] * 11) is None
    assert size_of([[shared, "x"], object()]) is None
