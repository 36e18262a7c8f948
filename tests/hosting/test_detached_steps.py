"""Detached steps on Ray: their processes, their resources, and what they outlive."""

from __future__ import annotations

import os
import signal
import threading
import time
from pathlib import Path

import pytest
import ray

import paxos_ray
from paxos_ray import context, step, workflow
from paxos_ray.transport.ray_calls import names
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")]

ISLAND = "detached-steps"


def job_class(label="first") -> type:
    @ray.remote(num_cpus=1)
    def hang(folder):
        (folder / "task").write_text(str(os.getpid()))
        time.sleep(3_600)

    def train(folder):
        """Saves a checkpoint, and waits for a file."""
        first = context().last_checkpoint
        context().checkpoint("saved")
        with (folder / "starts").open("a") as file:
            print(os.getpid(), file=file)
        while not (folder / "go").exists():
            time.sleep(0.01)
        return label, first, threading.current_thread() is threading.main_thread()

    def train_with_loader(folder):
        """Its first attempt has a forked child, as a data loader would."""
        if context().last_checkpoint is None and os.fork() == 0:
            (folder / "child").write_text(str(os.getpid()))
            while not (folder / "end").exists():
                time.sleep(0.01)
            os._exit(0)
        return train(folder)

    class Job:
        @workflow
        async def fit_with_loader(self, folder):
            return await step.options(detached=True)(train_with_loader, folder)

        @workflow
        async def fit(self, folder, **options):
            return await step.options(detached=True, key="train", **options)(train, folder)

        @workflow
        async def wait_for_task(self, folder):
            await step.options(detached=True, grace_s=0.1)(hang.remote, folder)

    return Job


@pytest.fixture(scope="module")
def island(cluster):
    island = paxos_ray.launch(ISLAND, 1, parliament_floor=1)
    yield island
    island.shutdown()


@pytest.fixture(scope="module")
def jobs(island):
    return island.actors("jobs", job_class(), hosts=1)


def starts(folder: Path) -> list[int]:
    file = folder / "starts"
    return list(map(int, file.read_text().split())) if file.exists() else []


def processes(island: str = ISLAND) -> list[str]:
    return [name for name in names(island) if name.startswith("step/")]


def has_ended(pid: int) -> bool:
    return not Path("/proc", str(pid), "cwd").exists()


def test_a_step_begins_once_although_its_host_dies_and_is_replaced(island, tmp_path: Path) -> None:
    jobs = island.actors("releases", job_class(), hosts=1)
    run = jobs["a"].fit.start(tmp_path)
    until(lambda: starts(tmp_path))
    (host,) = jobs.status().hosts
    os.kill(host.pid, signal.SIGKILL)
    until(lambda: any(event.kind == "resume" for event in run.history().events))
    island.actors("releases", job_class("second"))
    (tmp_path / "go").touch()
    assert run.result(SOON_S) == ("first", None, True)
    (pid,) = starts(tmp_path)
    until(lambda: has_ended(pid))  # it gives up its name in Ray a moment before it exits
    assert [attempt.state for attempt in run.steps()[0].attempts] == ["completed"]


def test_a_killed_process_is_replaced_even_if_it_has_forked(jobs, tmp_path: Path) -> None:
    run = jobs["killed"].fit_with_loader.start(tmp_path)
    try:
        (pid,) = until(lambda: (tmp_path / "child").exists() and starts(tmp_path))
        os.kill(pid, signal.SIGKILL)
        (tmp_path / "go").touch()
        assert run.result(SOON_S) == ("first", "saved", True)
    finally:
        (tmp_path / "end").touch()
    assert [attempt.state for attempt in run.steps()[0].attempts] == ["lost", "completed"]


def test_the_wait_for_resources_counts_towards_no_time_limit(jobs, tmp_path: Path) -> None:
    @ray.remote(num_cpus=ray.cluster_resources()["CPU"])
    class Occupant:
        pass

    occupant = Occupant.remote()
    ray.get(occupant.__ray_ready__.remote())
    (tmp_path / "go").touch()
    limits = {"timeout_s": 6, "silence_s": 6, "ray_options": {"num_cpus": 1}}
    run = jobs["waiting"].fit.start(tmp_path, **limits)
    with pytest.raises(paxos_ray.TimedOut, match="run"):
        run.result(7)
    ray.kill(occupant)
    assert run.result(SOON_S) == ("first", None, True)


def test_cancelling_ends_a_process_that_waits_for_resources(jobs, tmp_path: Path) -> None:
    run = jobs["infeasible"].fit.start(tmp_path, ray_options={"resources": {"TPU": 1}})
    until(processes)
    run.cancel()
    until(lambda: not processes())


def test_a_cancelled_process_ends_with_its_tasks_even_without_a_host(jobs, tmp_path: Path) -> None:
    run = jobs["tasks"].wait_for_task.start(tmp_path)
    pid = until(lambda: (tmp_path / "task").exists() and (tmp_path / "task").read_text())
    run.cancel(force=True)
    until(lambda: run.status().has_ended)
    os.kill(jobs.status().hosts[0].pid, signal.SIGKILL)
    until(lambda: has_ended(pid) and not processes())


@pytest.mark.parametrize("options", [{"num_gpu": 1}, {"runtime_env": {"env_vars": 1}}])
def test_options_that_ray_rejects_fail_the_step(jobs, tmp_path: Path, options) -> None:
    with pytest.raises(paxos_ray.InvalidArgument, match="Ray rejects"):
        jobs["options"].fit.start(tmp_path, ray_options=options).result(SOON_S)
    assert not processes()


def test_an_environment_that_cannot_be_built_is_named(jobs, tmp_path: Path) -> None:
    options = {"runtime_env": {"working_dir": f"file://{tmp_path}/missing.zip"}}
    with pytest.raises(paxos_ray.InvalidArgument, match=r"ray_options.*missing\.zip"):
        jobs["environment"].fit.start(tmp_path, ray_options=options).result(SOON_S)


def test_a_restored_copy_has_its_own_process_and_a_shutdown_ends_it(
    island, jobs, name: str, tmp_path: Path
) -> None:
    run = jobs["copied"].fit.start(tmp_path)
    until(lambda: starts(tmp_path))
    island.backup(tmp_path / "backup")
    restored = paxos_ray.restore(name, tmp_path / "backup", 1, parliament_floor=1, hold=False)
    original, copy = until(lambda: len(starts(tmp_path)) == 2 and starts(tmp_path))
    restored.shutdown()
    until(lambda: has_ended(copy))
    assert not has_ended(original)
    (tmp_path / "go").touch()
    assert run.result(SOON_S) == ("first", None, True)


@pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk")
def test_a_checkpoint_survives_a_restart_of_a_stored_island(name: str, tmp_path: Path) -> None:
    options = {"parliament_floor": 1, "storage": tmp_path / "storage"}
    island = paxos_ray.launch(name, 1, **options)
    id = island.actors("jobs", job_class(), hosts=1)["a"].fit.start(tmp_path).id
    until(lambda: starts(tmp_path))
    island.shutdown()
    assert not processes(name)
    (tmp_path / "go").touch()
    run = paxos_ray.launch(name, 1, **options).actors("jobs").run("a", id)
    assert run.result(SOON_S) == ("first", "saved", True)
