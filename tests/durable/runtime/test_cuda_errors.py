"""A CUDA error in the user's own process, where no host can be replaced to recover from it."""

import sys
from itertools import count

import pytest

from paxos_ray.durable.runtime import cuda_errors
from paxos_ray.durable.runtime.cuda_errors import is_cuda_broken
from tests.durable.fake_cuda import fake_modules, model_class
from tests.support.soon import until


@pytest.fixture
def cuda(monkeypatch):
    for name, module in fake_modules().items():
        monkeypatch.setitem(sys.modules, name, module)
    monkeypatch.setattr(cuda_errors, "_failures", count())
    return sys.modules["torch.cuda"]


def test_the_probe_does_not_initialize_cuda(cuda):
    assert not is_cuda_broken()
    assert cuda.calls == 0
    cuda.synchronize()
    assert not is_cuda_broken()
    cuda.is_broken = True
    assert is_cuda_broken()


def test_only_failures_are_probed(cuda, paxos_island, caplog):
    models = paxos_island.actors("models", model_class(), attempts=1)
    models["a"].compute()
    assert cuda.calls == 1
    models["a"].refuse.send()
    assert [message.method for message in until(models.dead)] == ["refuse"]
    assert cuda.calls == 2
    assert "CUDA" not in caplog.text


def test_messages_wait_for_a_restart(cuda, paxos_island, caplog):
    models = paxos_island.actors("models", model_class(), attempts=1)
    others = paxos_island.actors("others", model_class(), attempts=1)
    models["culprit"].compute.send(True)
    until(models.dead)  # or it would break the program again after each restart
    for group in (models, others):
        group["victim"].compute.send()
        with pytest.raises(RuntimeError, match="device-side assert"):
            group["victim"].compute()
    assert (len(models.dead()), len(others.dead())) == (1, 0)
    assert caplog.text.count("Restart the program") == 1

    cuda.is_broken = False
    paxos_island.kill_hosts()
    for group in (models, others):
        until(lambda: group["victim"].total() == 1)  # noqa: B023
