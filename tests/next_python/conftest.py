import os

import pytest


@pytest.fixture(scope="session")
def next_python():
    """The interpreter of the next Python version, which has the dependencies except for Ray."""
    return os.environ.get("PAXOS_RAY_NEXT_PYTHON") or pytest.skip("set PAXOS_RAY_NEXT_PYTHON")
