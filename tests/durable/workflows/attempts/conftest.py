import pytest

from tests.durable.workflows.attempts.rerun_steps import Steps


@pytest.fixture(params=["in host", pytest.param("detached", marks=pytest.mark.slow)])
def steps(request, island):
    return Steps(island, is_detached=request.param == "detached")


@pytest.fixture
def host_steps(island):
    return Steps(island, is_detached=False)
