"""After a timeout, a command says whether its work continues."""

from typing import Any, NamedTuple

import pytest

import paxos_ray
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.output import advice


class Status(NamedTuple):
    population: int
    citizens: tuple[str, ...]


class SlowIsland:
    """An island that returns `status`, or times out if that is None."""

    name = "my shop"

    def __init__(self, status: Status | None) -> None:
        self._status = status

    def status(self, timeout_s: float) -> Status:
        if self._status is None:
            raise paxos_ray.TimedOut("nobody answers")
        return self._status


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        (Status(5, ("a", "b", "c")), "`paxos-ray scale 'my shop' 3 --address here:1` stops it"),
        (Status(5, ("a", "b", "c", "d", "e")), "continues"),
        (Status(3, ("a", "b", "c")), "is not scaling: its target is still 3 citizens"),
        (None, "may still be scaling: check with `paxos-ray status 'my shop' --address here:1`"),
    ],
)
def test_scaling(status: Status | None, expected: str) -> None:
    island: Any = SlowIsland(status)
    assert expected in advice.scaling(island, 5, "here:1")


def test_the_advice_follows_the_error_and_keeps_its_exit_code() -> None:
    message = "too slow\nIt goes on"
    with (
        pytest.raises(CommandError, match=message) as raised,
        advice.on_timeout(lambda: "It goes on"),
    ):
        raise paxos_ray.TimedOut("too slow")
    assert raised.value.code == Exit.TIMEOUT


def test_other_errors_get_no_advice() -> None:
    with pytest.raises(paxos_ray.UnknownIsland), advice.on_timeout(lambda: "It goes on."):
        raise paxos_ray.UnknownIsland("none")
