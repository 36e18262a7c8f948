"""A host whose CUDA context is broken is replaced, and only the work that broke it fails."""

import uuid
from collections.abc import Iterator

import pytest

import paxos_ray
from paxos_ray import Actors
from tests.durable.fake_cuda import model_class
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def models(cluster: str) -> Iterator[Actors]:
    island = paxos_ray.launch(f"cuda-{uuid.uuid4().hex[:8]}")
    yield island.actors("models", model_class(), hosts=1, attempts=1)
    island.shutdown()


def test_other_work_continues_on_a_new_host(models: Actors, tmp_path) -> None:
    old = models["call"].compute(timeout_s=SOON_S)
    started = [str(tmp_path / str(number)) for number in range(4)]
    call = models["call"].compute.remote(started=started[0])
    models["message"].compute.send(started=started[1])
    run = models["step"].train.start(started=started[2])
    async_run = models["async step"].train_async.start(started[3])
    until(lambda: len(list(tmp_path.iterdir())) == len(started))

    with pytest.raises(RuntimeError, match="device-side assert"):
        models["culprit"].compute(True, timeout_s=SOON_S)

    new = call.result(SOON_S)
    assert new != old
    assert run.result(SOON_S) == async_run.result(SOON_S) == new
    until(lambda: models["message"].total() == 1)
    assert (models["call"].total(), models.dead()) == (2, [])


@pytest.mark.parametrize(
    ("method", "args"),
    [("peek", ()), ("train", (True,)), ("delegate", ()), ("delegate_in_step", ())],
)
def test_the_culprit_breaks_only_one_host(models: Actors, method: str, args: tuple) -> None:
    def host_number() -> int:
        (host,) = models.status().hosts
        return int(host.id.rpartition("-")[2])

    old = models["bystander"].compute(timeout_s=SOON_S)
    number = host_number()
    with pytest.raises(RuntimeError, match="device-side assert"):
        getattr(models[method], method)(*args, timeout_s=SOON_S)
    assert models["bystander"].compute(timeout_s=SOON_S) != old
    assert host_number() == number + 1
