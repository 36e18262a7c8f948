"""Settings accept numbers of any type, and convert them to Python's own."""

import dataclasses
import math
from enum import IntEnum
from typing import Any

import pytest

from paxos_ray.client.live_iterator import LONG_S, limit_of, seconds_of
from paxos_ray.core.government import Citizen, Government
from paxos_ray.core.position import Position
from paxos_ray.island.checks import check_leaving
from paxos_ray.island.names import check_name
from paxos_ray.wire.errors import InvalidArgument
from paxos_ray.wire.settings import Autoscale, Limits, Settings, TargetSize


class Number(IntEnum):
    ODD = 3
    MANY = 60_000


class Share(float):
    pass


class Name(str):
    pass


def test_numbers_of_other_types_become_pythons_own() -> None:
    limits = Limits(*[Number.MANY] * 6, alarm=Share(0.5))
    settings = Settings(
        parliament_size=Number.ODD,
        parliament_floor=Number.ODD,
        ping_ms=Number.ODD,
        timeout_ms=Number.MANY,
        num_cpus=Share(0.5),
        audit_s=Share(9),
        session_ms=Number.MANY,
        ports=[Number.MANY, Number.MANY],
    )
    rules = Autoscale(Number.ODD, Number.ODD, Share(9), window_s=Share(1), calm_s=Number.ODD)
    for made in (limits, settings, rules):
        for field in dataclasses.fields(made):
            value = getattr(made, field.name)
            plain = (int, float, bool, str, type(None), Limits, tuple)
            assert type(value) in plain, field.name
    assert settings.ports is not None and {type(port) for port in settings.ports} == {int}


def test_a_target_size_consists_of_pythons_own_types() -> None:
    target = TargetSize(1, 2).next(Number.ODD, leaving=(Name("a"),))
    assert (type(target.citizens), type(target.leaving[0])) == (int, str)


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        ({"ports": (20_100, 20_000)}, r"such as \(20000, 20100\), not \(20100, 20000\)"),
        ({"ports": 20_000}, "ports must be the first and last port of a range"),
        ({"ports": (0, 9)}, "ports must be"),
        ({"lines": "no"}, "lines must be True or False"),
        ({"parliament_size": 4}, "parliament_size must be an odd number, not 4"),
        ({"parliament_size": 0}, "parliament_size must be a whole number of at least 1, not 0"),
        ({"parliament_floor": 7}, "parliament_floor must not exceed parliament_size"),
        ({"num_cpus": math.nan}, "num_cpus must be a number, not nan"),
        ({"num_cpus": -1}, "num_cpus must be finite and non-negative, not -1"),
        ({"audit_s": math.inf}, "audit_s must be finite and non-negative, not inf"),
        ({"session_ms": 999}, "session_ms must be a whole number of at least 1000, not 999"),
        ({"timeout_ms": 999}, "timeout_ms must be at least four times ping_ms"),
        ({"record": "here"}, "record must be an absolute path, not 'here'"),
    ],
)
def test_settings_that_make_no_sense(settings: dict[str, Any], says: str) -> None:
    with pytest.raises(InvalidArgument, match=says):
        Settings(**settings)


def test_timeouts_are_converted_and_checked() -> None:
    assert limit_of(None) is None
    assert limit_of(math.inf) is None
    assert type(limit_of(Share(2))) is float
    assert type(seconds_of(Number.ODD)) is int
    assert seconds_of(math.inf) == LONG_S
    with pytest.raises(InvalidArgument, match=r"timeout_s must be a number of seconds.*not None"):
        seconds_of(None)  # type: ignore[arg-type]


def test_the_name_of_an_island_is_checked() -> None:
    assert type(check_name(Name("shop"))) is str
    for wrong in ("", "a/b", 7, None):
        with pytest.raises(InvalidArgument, match="must be a non-empty str without a slash"):
            check_name(wrong)


def test_who_leaves() -> None:
    government = Government(
        position=Position(1, 0),
        majority=("a",),
        minority=(),
        constituents=(),
        acclimated=("a",),
        arrived={"a": Position(1, 0)},
        citizens={"a": Citizen(id="a", cookie="1")},
    )
    (left,) = check_leaving([Name("a")], government, 1)
    assert type(left) is str
    for wrong in ("a", ["b"], ["a", Name("a")], [1]):
        with pytest.raises(InvalidArgument, match="distinct citizen IDs"):
            check_leaving(wrong, government, 2)  # type: ignore[arg-type]
    with pytest.raises(InvalidArgument, match="leaving has 1 IDs"):
        check_leaving(["a"], government, -1)
