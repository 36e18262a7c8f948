"""Which copy wins an audit, and which citizen is replaced."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from paxos_ray import NoQuorum, TimedOut
from paxos_ray.coordinator.maintenance.state_audit import StateAudit, compare, next_to_replace
from paxos_ray.core.position import Position

GOVERNMENT: Any = SimpleNamespace(leader="a", parliament=("a", "b", "c"))


@pytest.mark.parametrize(
    ("digests", "leader", "losers", "decided"),
    [
        ("xxy", "a", "c", True),
        ("yxx", "a", "a", True),
        ("xyz", "b", "ac", True),
        ("xyyzz", "a", "bcde", True),
        ("xyz", "silent", "abc", False),
    ],
)
def test_the_majority_wins_or_else_the_leader(
    digests: str, leader: str, losers: str, decided: bool
) -> None:
    by_citizen = {id: {"": "same", "orders": d} for id, d in zip("abcde", digests, strict=False)}
    (found,) = compare(Position(1, 2), by_citizen, leader)
    assert (found.object, found.citizens, found.decided) == ("orders", tuple(losers), decided)


@pytest.mark.parametrize(
    ("diverged", "answering", "replaced"),
    [
        ("bc", "abc", "b"),
        ("ac", "abc", "c"),
        ("a", "abc", "a"),
        ("b", "ab", None),
        ("bd", "abd", "d"),
    ],
)
def test_a_majority_remains_and_the_leader_comes_last(
    diverged: str, answering: str, replaced: str | None
) -> None:
    assert next_to_replace(set(diverged), set(answering), GOVERNMENT) == replaced


def test_an_audit_in_an_outage_is_repeated_without_a_traceback(
    caplog: pytest.LogCaptureFixture,
) -> None:
    errors = [NoQuorum("away"), TimedOut("late"), asyncio.CancelledError()]
    audit = Mock(_every_s=0.001, _audit=AsyncMock(side_effect=errors))
    audit._router.audit_needed = asyncio.Event()
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(StateAudit.run(audit))
    assert not caplog.records
