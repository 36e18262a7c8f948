"""A class that is loaded in a fresh process behaves like the original."""

import pytest

from tests.machines.user_code.class_shapes.comparison import PICKLERS, STYLES, probe


@pytest.fixture(scope="module", params=STYLES)
def written(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("shapes")
    return folder, probe("write", folder, request.param)


@pytest.mark.parametrize("pickler", PICKLERS)
def test_a_loaded_class_behaves_like_the_original(written, pickler):
    folder, originals = written
    assert "'amount': 3" in originals["TypedDict"]["validation"][0]
    assert probe("read", folder, pickler) == originals
