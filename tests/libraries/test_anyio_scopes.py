"""A cancelled scope of anyio cancels its tasks again and again, until they have left it."""

import pytest

import paxos_ray
from tests.durable import outside
from tests.durable.conftest import island  # noqa: F401 - a fixture
from tests.durable.orders import deploy, start  # noqa: F401 - fixtures
from tests.support.soon import SOON_S

# ruff: noqa: F811 - the fixtures

pytest.importorskip("anyio")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError"),
]

METHOD = """
    import anyio
    task = asyncio.create_task(step(note, "done"))
    with anyio.CancelScope() as scope:
        scope.cancel()
        for _ in range(10_000):  # a loop around sleep(0) may have as many rounds
            try:
                with anyio.CancelScope(shield=x):
                    return await asyncio.shield(task)
            except asyncio.CancelledError:
                pass
"""


def test_a_task_that_keeps_waiting_fails_its_run_early(start, monkeypatch):
    monkeypatch.setattr("paxos_ray.durable.workflows.loop.MAX_CALLBACKS", 100_000)
    with pytest.raises(paxos_ray.NestedCall, match=r"anyio.CancelScope\(shield=True\)"):
        start(METHOD, False).result(SOON_S)
    assert outside.notes == []


def test_a_shielded_wait_works(start):
    assert start(METHOD, True).result(SOON_S) == "done"
