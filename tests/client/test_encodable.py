"""Calls that cannot be encoded, on a real island."""

from enum import StrEnum

import pytest

from paxos_ray import InvalidArgument, launch
from tests.support.soon import SOON_S


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
def test_the_session_continues_after_a_placeholder(name: str) -> None:
    class Name(StrEnum):
        SOLD = "sold"

    island = launch(name)
    counter = island.counter(Name.SOLD)
    assert counter.increment(1, timeout_s=SOON_S) == 1
    with pytest.raises(InvalidArgument, match="cannot send"):
        island._client.write(("sold", "increment", (object(),))).result(SOON_S)
    assert counter.increment(1, timeout_s=SOON_S) == 2
