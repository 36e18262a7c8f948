"""Sending a large value to citizens that do not take it."""

from typing import Any

import pytest

from paxos_ray import StorageError, TimedOut
from paxos_ray.client import large_values
from paxos_ray.client.interfaces import NoAnswer
from paxos_ray.client.large_values import CallDeadline, send
from paxos_ray.wire.large_values import PackedValue

VOTERS = ("ann", "bob", "cyd")


class Call:
    def __init__(self, result: bool | None) -> None:
        self.result = result

    def wait(self, timeout_s: float | None = None) -> bool:
        if self.result is None:
            raise NoAnswer
        return self.result


class Stores:
    """Citizens of which some take what they are sent, and the others do not respond."""

    def __init__(self, *taking: str) -> None:
        self.taking, self.stored = taking, set[str]()

    def voters(self, limit_s: float) -> Any:
        return VOTERS, VOTERS

    def has(self, id: str, content: Any) -> Call:
        return Call(id in self.stored)

    def keep(self, ids: list[str], content: Any, number: int, piece: bytes) -> dict[str, Call]:
        self.stored.update(set(ids) & set(self.taking))
        return {id: Call(True if id in self.taking else None) for id in ids}


@pytest.mark.parametrize(("taking", "stored"), [(("ann", "cyd"), True), (("ann",), False)])
def test_an_error_names_those_that_do_not_take_a_value(taking: Any, stored: bool) -> None:
    limit = CallDeadline("putting 'v1'", 60.0)
    assert send(Stores(*taking), PackedValue(bytes(100)), limit) is stored
    limit._deadline.at = 0.0
    silent = " and ".join(id for id in VOTERS if id not in taking)
    with pytest.raises(TimedOut, match=f"{silent} did not accept the value from this process$"):
        assert limit.left_s


def test_many_pieces_that_are_not_taken_are_not_waited_for_one_by_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    waits = []
    monkeypatch.setattr(Call, "wait", lambda self, limit_s: waits.append(limit_s) or self.result)
    packed = PackedValue(bytes(large_values.PIECES_AHEAD * 5_000_000))
    assert packed.content.pieces > 1
    assert not send(Stores(), packed, CallDeadline("putting 'v1'", None))
    pieces = [limit_s for limit_s in waits if limit_s > large_values._PIECE_TIMEOUT_S / 2]
    assert len(pieces) <= len(VOTERS)


@pytest.mark.parametrize("full", [("ann",), ("ann", "cyd")])
def test_a_value_is_rejected_if_no_majority_has_space(full: tuple[str, ...]) -> None:
    class Refused:
        def wait(self, timeout_s: float | None = None) -> bool:
            raise StorageError("values", "the disk is full")

    class Full(Stores):
        def keep(self, ids: list[str], content: Any, number: int, piece: bytes) -> dict[str, Any]:
            return super().keep(ids, content, number, piece) | {id: Refused() for id in full}

    value_stores, limit = Full(*set(VOTERS).difference(full)), CallDeadline("putting 'v1'", None)
    if len(full) == 1:
        assert send(value_stores, PackedValue(bytes(100)), limit)
    else:
        with pytest.raises(StorageError, match="the disk is full"):
            send(value_stores, PackedValue(bytes(100)), limit)
