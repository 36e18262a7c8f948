"""Each event keeps the manual's promises to the callers of embedded islands and test islands."""

import pytest

pytestmark = pytest.mark.slow


def test_cell(cell, run_cell):
    run_cell(cell)
