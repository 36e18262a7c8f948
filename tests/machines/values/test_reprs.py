"""Values as text: short, and without errors of a user's class."""

from paxos_ray.machines.values.reprs import (
    describe_argument,
    describe_key,
    describe_number,
    safe_repr,
)


class Broken:
    def __repr__(self) -> str:
        raise SystemExit


def test_a_repr_that_raises_is_replaced_by_the_type() -> None:
    assert safe_repr(Broken()) == "<Broken>"
    assert safe_repr([Broken()]) == "<list>"


def test_a_long_repr_is_cut() -> None:
    assert safe_repr("abc") == safe_repr("abc", 5) == "'abc'"
    assert safe_repr("abc", 4) == "'ab…"


def test_the_reprs_in_replicated_errors_stay_as_released() -> None:
    numbers = [describe_number(number) for number in (None, -7, 10**18)]
    assert numbers == ["None", "-7", "an integer of 60 bits"]
    arguments = [describe_argument(value) for value in (None, True, 7, 10**18, 1.5, "a")]
    assert arguments == ["None", "True", "7", "int", "float", "str"]
    keys = [describe_key(key) for key in (3, "a", ("a",), "x" * 50)]
    assert keys == ["3", "'a'", "tuple", f"'{'x' * 39}…"]
