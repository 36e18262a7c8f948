"""The number of citizens that autoscaling chooses for a rate of reads: tables and properties."""

import math
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_ray import Autoscale, InvalidArgument
from paxos_ray.coordinator.membership.autoscaler import MAX_GROWTH, RateMeter, ScalingRules

POLL_INTERVAL_S = 2.0
RULES = Autoscale(3, 9, reads_per_citizen=1_000, window_s=10, calm_s=60)


def course(
    rates: list[float], citizens: int = 3, parliament: int = 3, rules: Autoscale = RULES
) -> list[tuple[float, int]]:
    """Return the times and results of all changes of the number of citizens. `rates` has the rate
    of reads for each check, every 2 s."""
    decider, changes = ScalingRules(rules, 0.0), []
    for poll, rate in enumerate(rates, start=1):
        now = poll * POLL_INTERVAL_S
        decided = decider.decide(now, rate, citizens, parliament)
        if decided is not None:
            citizens = decided
            changes.append((now, citizens))
    return changes


def during(seconds: float, rate: float) -> list[float]:
    return [rate] * int(seconds / POLL_INTERVAL_S)


@pytest.mark.parametrize(
    ("rates", "citizens", "parliament", "changes"),
    [
        (during(600, 3_000), 3, 3, []),  # exactly as many reads as three citizens are for
        (during(600, 3_001), 3, 3, [(10, 4)]),
        (during(8, 5_000), 3, 3, []),  # not for long enough
        (during(600, 5_000), 3, 3, [(10, 5)]),
        (during(600, 90_000), 3, 3, [(10, 6), (20, 9)]),  # doubled at most, and never above 9
        (during(600, 3_600), 5, 3, []),  # four would be enough, but without a margin
        (during(600, 2_801), 5, 3, []),
        (during(600, 2_800), 5, 3, [(60, 4)]),
        (during(600, 0), 9, 3, [(60, 3)]),
        (during(600, 0), 9, 5, [(60, 5)]),  # never fewer than the parliament has
        (during(600, 0), 5, 5, []),
        (
            during(40, 0) + during(20, 4_500) + during(80, 0),
            7,
            3,
            [(122, 3)],
        ),  # the calm period begins after the peak
        (during(30, 0) + during(600, 2_000), 7, 3, [(60, 3)]),
        (during(58, 0), 7, 3, []),
        (during(10, 9_000) + during(70, 0), 3, 3, [(10, 6), (70, 3)]),
    ],
)
def test_the_number_of_citizens_follows_the_rate_of_reads(
    rates: list[float], citizens: int, parliament: int, changes: list[tuple[float, int]]
) -> None:
    assert course(rates, citizens, parliament) == changes


def test_an_island_that_is_still_changing_is_not_scaled() -> None:
    decider = ScalingRules(RULES, 0.0)
    for now in range(2, 300, 2):
        decider.unsettled(now)
    assert decider.decide(300, 90_000, 3, 3) is None
    assert decider.decide(307, 90_000, 3, 3) is None
    assert decider.decide(308, 90_000, 3, 3) == 6


rules = st.builds(
    lambda low, more, reads, window, calm: Autoscale(low, low + more, reads, window, window + calm),
    st.integers(1, 9),
    st.integers(0, 40),
    st.integers(1, 8_000_000).map(lambda n: n / 8),  # multiples of eighths have no rounding error
    st.floats(1, 60),
    st.floats(0, 300),
)


@given(rules, st.data())
def test_changes_respect_the_bounds_and_the_pauses(rules: Autoscale, data: st.DataObject) -> None:
    most = 3 * rules.reads_per_citizen * rules.maximum
    rates = data.draw(st.lists(st.floats(0, most), max_size=200))
    citizens = data.draw(st.integers(rules.minimum, rules.maximum))
    parliament = data.draw(st.integers(1, citizens))
    at, before = 0.0, citizens
    for now, wanted in course(rates, citizens, parliament, rules):
        assert max(rules.minimum, parliament) <= wanted <= rules.maximum
        assert wanted != before
        assert wanted <= MAX_GROWTH * before
        pause = rules.window_s if wanted > before else rules.calm_s
        assert now - at >= pause
        at, before = now, wanted


@given(rules, st.floats(0, 2), st.data())
def test_at_a_steady_rate_the_number_of_citizens_settles(
    rules: Autoscale, share: float, data: st.DataObject
) -> None:
    rate = share * rules.reads_per_citizen * rules.maximum
    citizens = data.draw(st.integers(rules.minimum, rules.maximum))
    polls = int(8 * (rules.calm_s + POLL_INTERVAL_S) / POLL_INTERVAL_S)
    numbers = [wanted for _, wanted in course([rate] * polls, citizens, 1, rules)]
    course_of = [citizens, *numbers]
    assert course_of in (sorted(course_of), sorted(course_of, reverse=True)), "to and fro"
    last = course_of[-1]
    assert rate <= rules.reads_per_citizen * last or last == rules.maximum
    needed = math.ceil(rate / (0.7 * rules.reads_per_citizen))
    assert last <= max(needed, rules.minimum, citizens if needed >= citizens else 0)
    assert course([rate] * polls, last, 1, rules) == []


def test_the_rate_is_an_average_over_the_window() -> None:
    meter = RateMeter()
    assert meter.take(0, {"a": 500}, 10) == 0
    assert meter.take(2, {"a": 700}, 10) == 100
    assert meter.take(4, {"a": 900, "b": 5_000}, 10) == 100, "a new citizen counts from now on"
    assert meter.take(6, {"a": 900, "b": 5_200}, 10) == 100
    assert meter.take(8, {"b": 5_200}, 10) == 75, "the reads of a lost citizen still count"
    assert meter.take(10, {"a": 0, "b": 5_200}, 10) == 60, "a restarted citizen counts from 0"
    assert meter.take(30, {"a": 0, "b": 5_200}, 10) == 0


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        ((0, 3, 1), "minimum must be a whole number"),
        ((3, 2.5, 1), "maximum must be a whole number"),
        ((True, 2, 1), "minimum must be a whole number"),
        ((5, 3, 1), "minimum 5 must not exceed maximum 3"),
        ((3, 5, 0), "reads_per_citizen must be a finite number above 0"),
        ((3, 5, math.nan), "reads_per_citizen"),
        ((3, 5, math.inf), "reads_per_citizen"),
        ((3, 5, "many"), "reads_per_citizen"),
        ((3, 5, 1, 0), "window_s"),
        ((3, 5, 1, 20, 10), "calm_s must be at least window_s"),
    ],
)
def test_invalid_rules_are_rejected(arguments: tuple[Any, ...], says: str) -> None:
    with pytest.raises(InvalidArgument, match=says):
        Autoscale(*arguments)


@pytest.mark.parametrize(
    ("citizens", "parliament", "bounded"),
    [(3, 3, 3), (1, 1, 3), (12, 3, 9), (12, 11, 11), (5, 5, 5)],
)
def test_the_number_of_citizens_is_brought_within_the_bounds(
    citizens: int, parliament: int, bounded: int
) -> None:
    assert RULES.bounded(citizens, parliament) == bounded
