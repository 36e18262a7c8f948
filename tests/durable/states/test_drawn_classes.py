"""A few seeds of `drawn_classes`."""

import pytest

from tests.durable.drawn_classes import TRAITS, check

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(len(TRAITS)))
def test_a_random_class_keeps_its_meaning(seed: int) -> None:
    check(seed)
