"""A class that this Python pickled behaves on the next as if it had been defined there."""

import pytest

from tests.machines.user_code.class_shapes.comparison import PICKLERS, STYLES, probe


@pytest.mark.parametrize("style", STYLES)
def test_a_loaded_class_behaves_like_the_original(next_python, tmp_path, style):
    originals = probe("write", tmp_path, style, python=next_python)
    probe("write", tmp_path, style)
    for pickler in PICKLERS:
        assert probe("read", tmp_path, pickler, python=next_python) == originals, pickler
