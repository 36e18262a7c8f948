"""With any crash or retry, a generated program gives its undisturbed result or a listed error."""

from collections.abc import Iterator

import pytest

from tests.durable.reruns.stages import Stage, local_stage, ray_stage
from tests.durable.reruns.strategies import THEMES, Sample, search

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    with local_stage() as made:
        yield made


@pytest.mark.parametrize("theme", THEMES)
def test_on_a_test_island(stage: Stage, theme: str) -> None:
    search(stage, Sample(theme, seed=0, size=2))


@pytest.mark.parametrize("theme", THEMES)
def test_a_larger_sample(stage: Stage, theme: str) -> None:
    search(stage, Sample(theme, seed=1, size=15), shrinks=False)


def test_on_ray(cluster: str) -> None:
    with ray_stage() as stage:
        search(stage, Sample("mixed", seed=1, size=3), shrinks=False)
