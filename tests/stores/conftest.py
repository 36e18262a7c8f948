"""Fixtures for the tests against real servers."""

import pytest

from tests.support.stores import CLIENT_PACKAGES, running_store


@pytest.fixture(params=CLIENT_PACKAGES)
def store(request, tmp_path_factory):
    """Each kind of server."""
    with running_store(request.param, tmp_path_factory.mktemp("store")) as running:
        yield running


@pytest.fixture
def s3(tmp_path_factory):
    with running_store("s3", tmp_path_factory.mktemp("store")) as running:
        yield running
