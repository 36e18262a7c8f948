"""Setting a target size while others set one, too. The coordinator is a mock."""

from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import Autoscale, Superseded
from paxos_ray.island.control import Control
from paxos_ray.retry import Deadline
from paxos_ray.wire.settings import TargetSize

RULES = Autoscale(2, 9, 100.0)


def set_target(answers: list[TargetSize], last: TargetSize) -> tuple[TargetSize, list[int]]:
    """Set the target to seven citizens, while the coordinator returns `answers`. Returns the target
    that was agreed on, and after which versions it was requested."""
    versions: list[int] = []

    def want(citizens: int, leaving: tuple[str, ...], version: int) -> Any:
        versions.append(version)
        answer = answers.pop(0)
        return SimpleNamespace(wait=lambda limit_s: answer)

    coordinator = SimpleNamespace(want=SimpleNamespace(remote=want))
    client = SimpleNamespace(island="rome", coordinator=coordinator, check=lambda: None)
    control = Control(client)  # type: ignore[arg-type]
    return control.set_size(last, Deadline(60), 7, ()), versions


@pytest.mark.parametrize(
    ("answers", "last", "versions"),
    [
        ([TargetSize(2, 7)], TargetSize(1, 3), [1]),
        # Another client was quicker.
        ([TargetSize(2, 5), TargetSize(3, 7)], TargetSize(1, 3), [1, 2]),
        # The latest target is the autoscaler's: it does not supersede this one.
        ([TargetSize(4, 5, RULES), TargetSize(5, 7)], TargetSize(1, 3, RULES), [1, 4]),
        ([TargetSize(2, 7, RULES), TargetSize(3, 7)], TargetSize(1, 3, RULES), [1, 2]),
    ],
    ids=["at once", "after another", "after the autoscaler", "as many as the autoscaler wants"],
)
def test_a_target_replaces_one_earlier_target(
    answers: list[TargetSize], last: TargetSize, versions: list[int]
) -> None:
    target, asked = set_target(answers, last)
    assert (target.citizens, target.autoscale) == (7, None)
    assert asked == versions


@pytest.mark.parametrize("later", [TargetSize(3, 6), TargetSize(3, 6, RULES)])
def test_a_target_that_may_have_been_superseded_is_not_requested_again(later: TargetSize) -> None:
    """The response was lost, or the coordinator has returned the latest target instead."""
    with pytest.raises(Superseded, match="6 citizens"):
        set_target([later, TargetSize(4, 7)], TargetSize(1, 3))
