"""The output of detached steps counts towards the limit of their run."""

# ruff: noqa: F811 - fixtures

import pytest

import paxos_ray
from paxos_ray.durable.runtime import activations
from tests.durable.test_workflows import deploy, pytestmark, start  # noqa: F401
from tests.support.soon import SOON_S


def test_a_run_fails_when_its_detached_steps_have_emitted_too_much(start, monkeypatch):
    monkeypatch.setattr(activations, "MAX_JOURNAL_BYTES", 100_000)
    run = start("""
        def talk(): context().emit(bytes(60_000))
        for _ in range(5):
            await step.options(detached=True)(talk)
    """)
    with pytest.raises(paxos_ray.TooLarge):
        run.result(SOON_S)
    assert run.status().outputs == 2
