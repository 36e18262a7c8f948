"""Ordinary code for machine learning does the same in a detached step as in a Ray task."""

import signal
from importlib import import_module
from pickle import PicklingError

import pytest
import ray

import paxos_ray
from paxos_ray import step, testing, workflow

pytest.importorskip("torch")
pytest.importorskip("joblib")
work = import_module("tests.libraries.ml_work")

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")]

LIMIT_S = 600


@pytest.fixture(scope="module")
def island(cluster):
    island = paxos_ray.launch("ml-steps", 1, parliament_floor=1)
    yield island
    island.shutdown()


@pytest.fixture(scope="module")
def jobs(island):
    return island.actors("jobs", work.Jobs, hosts=1, timeout_s=LIMIT_S)


def test_pools_loaders_and_saved_models_work_as_in_a_ray_task(jobs):
    def everything():
        # A worker of a pool would inherit Ray's handler. Python drops a handled signal that comes
        # right after the fork, so `Pool.terminate` could wait for ever.
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        return work.everything()

    run = jobs["all"].run.start("everything")
    in_task = ray.get(ray.remote(max_calls=1)(everything).remote(), timeout=LIMIT_S)
    assert run.result(LIMIT_S) == in_task
    assert in_task["pool"] == in_task["spawned_pool"] == ([14], [9], True)
    assert in_task["save_and_load"] == (True, True, True, True)


def test_in_an_ordinary_step_the_error_says_what_to_write(jobs):
    with pytest.raises(PicklingError, match=r"step\.options\(detached=True\)"):
        jobs["ordinary"].run("save_and_load", detached=False, timeout_s=LIMIT_S)


def test_ray_train_works_in_a_detached_step(jobs, tmp_path):
    pytest.importorskip("ray.train.torch")
    assert jobs["train"].run("train", tmp_path, timeout_s=LIMIT_S) == ["layer.weight", "layer.bias"]


def test_the_advice_helps_a_ray_task_that_a_step_starts(island):
    """As for a loop of Ray Train, Ray is sent a copy of the deployed code."""
    deployed_function = work.save_and_load

    def deployed():
        return ray.get(ray.remote(deployed_function).remote())

    def from_file():
        from tests.libraries.ml_work import save_and_load

        return ray.get(ray.remote(save_and_load).remote())

    class Nested:
        @workflow
        async def run(self, is_from_file):
            return await step(from_file if is_from_file else deployed)

    nested = island.actors("nested", Nested, hosts=1, timeout_s=LIMIT_S)["a"]
    with pytest.raises(PicklingError, match="import the function inside the step"):
        nested.run(False, timeout_s=LIMIT_S)
    assert all(nested.run(True, timeout_s=LIMIT_S))


def test_a_program_that_has_imported_torch_can_give_its_hosts_variables():
    options = {"runtime_env": {"env_vars": {"OMP_NUM_THREADS": "1"}}}
    with testing.island() as local:
        assert local.actors("jobs", work.Jobs, hosts=1, ray_options=options).status().hosts
