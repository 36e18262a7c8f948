"""`context()` in a thread that a step starts."""

import pytest

import paxos_ray
from tests.support.soon import SOON_S

METHOD = """
    def work():
        from concurrent.futures import ThreadPoolExecutor
        from contextvars import copy_context
        with ThreadPoolExecutor() as pool:
            pool.submit({task}).result()
    await step.options(detached=x)(work)
"""


@pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")
@pytest.mark.parametrize("detached", [False, True])
def test_the_error_says_what_to_write(start, detached):
    run = start(METHOD.format(task="context"), detached)
    with pytest.raises(paxos_ray.NoContext) as caught:
        run.result(SOON_S)
    assert "replicated" not in run.status().error
    assert "pool.submit(contextvars.copy_context().run, work)" in str(caught.value)
    assert "In a step, you can also" in str(caught.value)


@pytest.mark.parametrize("detached", [False, True])
@pytest.mark.parametrize(
    "task", ["copy_context().run, lambda: context().emit(7)", "context().emit, 7"]
)
def test_its_advice_works(start, detached, task):
    run = start(METHOD.format(task=task), detached)
    assert [each.value for each in run.follow(timeout_s=SOON_S)] == [7]
