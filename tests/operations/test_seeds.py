"""A few seeds of an operator's steps. `python -m tests.operations` runs more."""

from pathlib import Path

import pytest

from tests.operations.run import run

pytestmark = pytest.mark.slow


@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.may_log(
    "this citizen cannot start", "cannot write its file", "large (value is|values are) lost"
)
def test_nothing_is_lost_in_silence(seed: int, tmp_path: Path) -> None:
    run(seed, tmp_path)
