"""A batch's operations can be encoded before its numbers."""

from decimal import Decimal

import pytest

from paxos_ray.core.position import Position
from paxos_ray.machines.operations import Batch, decode, encode_batch_head, encode_batch_tail

SHARED = ["a part that the pickle refers to twice"]


@pytest.mark.parametrize("first", [1, 256, 70_000, 1 << 40])
@pytest.mark.parametrize(
    "value",
    [None, bytes(1 << 17), [SHARED, SHARED, Decimal(1)], list(map(str, range(30_000)))],
    ids=["small", "bytes", "references", "frames"],
)
def test_the_head_and_the_tail_form_a_batch(first, value):
    session, operations = Position(1 << 33, 7), [("prices", "map.put", ("key", value))]
    body = encode_batch_head(session, first, first - 1) + encode_batch_tail(operations)
    assert decode(body) == Batch(session, first, first - 1, operations)
