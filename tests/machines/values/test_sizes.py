"""The estimate of a value's memory within one process."""

from decimal import Decimal
from typing import Any

import pytest

from paxos_ray.machines.values import limits
from paxos_ray.machines.values.limits import heft_of, memory_of


@pytest.mark.parametrize("value", [None, 1.5, "abc", b"abc", [], ("a", [1]), {"a": {"b", None}}])
def test_the_estimates_agree_on_values_without_long_numbers(value: Any) -> None:
    assert memory_of(value) == heft_of(value)


@pytest.mark.parametrize("number", [1 << 80_000, Decimal("1" * 10_000)], ids=["int", "decimal"])
def test_the_digits_of_long_numbers_count(number: Any) -> None:
    for value in (number, [number], {"a": (number,)}):
        assert memory_of(value) >= heft_of(value) + 10_000


def test_a_value_beyond_the_limits_has_an_estimate(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_BYTES", 20)
    assert memory_of(["x" * 1_000]) > 1_000
