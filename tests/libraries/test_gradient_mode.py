"""torch's gradient mode belongs to one turn, run or step, although torch keeps it per thread."""

import asyncio
import subprocess
import sys

import pytest

from paxos_ray import InvalidClass, context, hosted, step, transient, workflow
from tests.durable import outside
from tests.support.soon import SOON_S, until

torch = pytest.importorskip("torch")

pytestmark = pytest.mark.slow

USUAL = True, False, False
BLOCKS = {
    "no_grad": (False, False, False),
    "inference_mode": (False, True, False),
    "autocast": (True, False, True),
}


def world():
    return sys.modules["tests.durable.outside"]


@pytest.fixture
def island(paxos_island):
    yield paxos_island
    outside.reset()


def mode():
    is_inference = torch.is_inference_mode_enabled()
    return torch.is_grad_enabled(), is_inference, torch.is_autocast_enabled("cpu")


async def mode_in_task():
    return mode()


def block(name):
    return torch.autocast("cpu") if name == "autocast" else getattr(torch, name)()


def disable():
    before = mode()
    torch.set_grad_enabled(False)
    return before


class Trainer:
    def disable(self):
        return disable()

    async def disable_async(self):
        return disable()

    async def disable_in_thread(self):
        return await asyncio.to_thread(disable)

    async def pause(self, name):
        with block(name):
            world().faults.add("paused")
            while "paused" in world().faults:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
            inside = mode(), await asyncio.create_task(mode_in_task())
        return *inside, mode()

    @workflow
    async def take(self, method, *args):
        return await step(getattr(self, method), *args)

    @workflow
    async def wait(self, name):
        with block(name):
            world().faults.add("waiting")
            await context().receive("go")
            inside = mode(), await step(mode)
        return *inside, mode()


@hosted(shared_loop=True)
class SharedTrainer(Trainer):
    pass


@pytest.fixture(params=[Trainer, SharedTrainer])
def trainers(island, request):
    return island.actors("trainers", request.param, hosts=1)


@pytest.mark.parametrize("method", ["disable", "disable_async", "disable_in_thread"])
def test_a_change_ends_with_its_turn_or_step(trainers, method):
    for key in range(4):
        assert getattr(trainers[key], method)() == USUAL
        assert trainers[key].take(method) == USUAL


@pytest.mark.parametrize("name", BLOCKS)
@pytest.mark.parametrize("is_step", [False, True])
def test_a_block_around_an_await_affects_only_its_owner(trainers, name, is_step):
    paused = trainers[1].take.remote("pause", name) if is_step else trainers[1].pause.remote(name)
    until(lambda: "paused" in outside.faults)
    assert trainers[2].disable_async() == trainers[2].take("disable_async") == USUAL
    outside.faults.clear()
    assert paused.result(SOON_S) == (BLOCKS[name], BLOCKS[name], USUAL)


@pytest.mark.parametrize("name", BLOCKS)
def test_a_run_keeps_its_mode_between_activations(island, name):
    trainers = island.actors("trainers", Trainer, hosts=1)
    run = trainers[1].wait.start(name)
    until(lambda: "waiting" in outside.faults)
    assert [trainers[2].disable() for _ in range(3)] == [USUAL] * 3
    run.signal("go")
    assert run.result(SOON_S) == (BLOCKS[name], USUAL, USUAL)


@pytest.mark.parametrize("shared_loop", [False, True])
def test_code_that_runs_once_must_restore_the_mode(island, shared_loop):
    @hosted(shared_loop=shared_loop)
    class Model:
        async def __init__(self, is_tidy):
            with torch.no_grad():
                await asyncio.sleep(0)
            torch.set_grad_enabled(is_tidy)

        @transient
        def network(self):
            return disable()

        def read(self, uses_network=False):
            return self.network if uses_network else mode()

    models = island.actors("models", Model, auto_create=False)
    with pytest.raises(InvalidClass, match=r"constructor of .*Model.*no_grad"):
        models.create(1, False)
    model = models.create(1, True)
    for _ in range(2):
        with pytest.raises(InvalidClass, match=r"`network`.*no_grad"):
            model.read(True)
    assert model.read() == USUAL


LATE_IMPORT = """
import asyncio, sys
from paxos_ray import hosted, testing

@hosted(shared_loop=True)
class Model:
    async def has_torch(self):
        return "torch" in sys.modules

    async def predict(self):
        import torch
        with torch.no_grad():
            await asyncio.sleep(0)
            return torch.is_grad_enabled()

with testing.island() as island:
    model = island.actors("models", Model)[1]
    print(model.has_torch(), model.predict())
"""


def test_only_the_program_imports_torch():
    command = [sys.executable, "-c", LATE_IMPORT]
    assert subprocess.check_output(command, text=True).split() == ["False", "False"]
