"""Detached steps on Ray: their processes, their resources, and what they outlive."""

import asyncio
import os
import signal
import subprocess
import threading
import time
from pathlib import Path

import pytest
import ray

import paxos_ray
from paxos_ray import ProcessForked, context, step, system, workflow
from paxos_ray.transport.ray_calls import names
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")]

ISLAND = "detached-steps"

COMMANDS = (
    "sh -c '{sleep}'",
    "timeout 1h sh -c '{sleep}'",  # in a process group of its own
    "setsid sh -c '{sleep}'",  # as the workers of torchrun
    "(setsid env -i sh -c '{sleep}' &)",  # without a parent, and without variables
)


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

    def run_commands(folder):
        """A later attempt returns the processes of the first that it finds alive."""
        if context().last_checkpoint:
            return [pid for pid in descendants(folder) if not has_ended(pid)]
        sleep = f"echo $$ >> {folder}/descendants; exec sleep 600"
        shells = [subprocess.Popen(each.format(sleep=sleep), shell=True) for each in COMMANDS]
        if os.fork() == 0:
            os.setsid()
            with (folder / "descendants").open("a") as file:
                print(os.getpid(), file=file)
            time.sleep(600)
            os._exit(0)
        until(lambda: len(descendants(folder)) > len(COMMANDS))
        context().checkpoint("saved")
        (folder / "starts").write_text(str(os.getpid()))
        return shells[0].wait()

    async def await_signals(folder):
        first, second = asyncio.Event(), threading.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, first.set)
        signal.signal(signal.SIGUSR1, lambda *_: second.set())
        signal.raise_signal(signal.SIGUSR1)
        (folder / "starts").write_text(str(os.getpid()))
        await first.wait()
        return second.is_set()

    async def await_alarm():
        def give_up(*_):
            raise TimeoutError("the alarm has rung")

        signal.signal(signal.SIGALRM, give_up)
        signal.alarm(1)
        await asyncio.Event().wait()

    def save_in_handler():
        """The signal arrives while the loop waits for a checkpoint, as it nearly always does."""
        saved = threading.Event()

        def save(*_):
            context().checkpoint("in the handler")
            saved.set()

        signal.signal(signal.SIGALRM, save)
        signal.setitimer(signal.ITIMER_REAL, 0.2)
        while not saved.is_set():
            context().checkpoint("in the loop")
        return "saved"

    def save_in_fork():
        if (child := os.fork()) == 0:
            refusals = 0
            for method in (context().emit, context().checkpoint):
                try:
                    signal.alarm(5)
                    method(1)
                except ProcessForked:
                    refusals += 1
            os._exit(refusals)
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

    def call_until_drained(folder):
        from paxos_ray.hosting import step_actor

        if context().last_checkpoint:
            return "moved"
        context().checkpoint("saved")
        drains = {ray.get_runtime_context().get_node_id(): int(1000 * time.time())}
        step_actor.draining_nodes = lambda: drains
        try:
            while True:
                context().island.counter("calls").increment()
        finally:
            (folder / "cleaned up").touch()

    class Job:
        @workflow
        async def outlast(self, folder):
            return await step.options(detached=True)(call_until_drained, folder)

        @workflow
        async def save(self, where):
            function = {"handler": save_in_handler, "fork": save_in_fork}[where]
            return await step.options(detached=True)(function)

        @workflow
        async def ring(self):
            as_by_default = {"runtime_env": {"env_vars": {"RAY_USE_UVLOOP": "1"}}}
            return await step.options(detached=True, ray_options=as_by_default)(await_alarm)

        @workflow
        async def shell(self, folder, **options):
            return await step.options(detached=True, grace_s=0.1, **options)(run_commands, folder)

        @workflow
        async def listen(self, folder):
            return await step.options(detached=True)(await_signals, folder)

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


def descendants(folder: Path) -> list[int]:
    file = folder / "descendants"
    return list(map(int, file.read_text().split())) if file.exists() else []


def watcher_of(pid: int) -> int:
    """Ray's workers may have the package in another place than this process."""
    lines = system.command_lines().items()
    (watcher,) = [each for each, line in lines if f"/system/__init__.py {pid} " in line]
    return watcher


def processes(island: str = ISLAND) -> list[str]:
    return [name for name in names(island) if name.startswith("step/")]


def has_ended(pid: int) -> bool:
    return not Path("/proc", str(pid), "cwd").exists()


def test_a_step_starts_once_although_its_host_dies_and_is_replaced(island, tmp_path: Path) -> None:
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


@pytest.mark.parametrize("how", ["SIGKILL", "SIGTERM", "with its watcher"])
def test_a_kill_loses_the_attempt_and_stops_all_descendants(jobs, tmp_path: Path, how: str) -> None:
    run = jobs[how].shell.start(tmp_path)
    (pid,) = until(lambda: starts(tmp_path))
    if how == "with its watcher":
        os.kill(watcher_of(pid), signal.SIGKILL)
    os.kill(pid, getattr(signal, how, signal.SIGKILL))
    assert run.result(SOON_S) == []
    assert [attempt.state for attempt in run.steps()[0].attempts] == ["lost", "completed"]


def test_an_attempt_is_not_lost_before_its_descendants_have_exited(jobs, tmp_path: Path) -> None:
    """The next one may run on another node, where it could not stop them."""
    run = jobs["slow watcher"].shell.start(tmp_path)
    (pid,) = until(lambda: starts(tmp_path))
    watcher = watcher_of(pid)
    os.kill(watcher, signal.SIGSTOP)
    try:
        os.kill(pid, signal.SIGKILL)
        time.sleep(3)
        assert [attempt.state for attempt in run.steps()[0].attempts] == ["running"]
    finally:
        os.kill(watcher, signal.SIGCONT)
    assert run.result(SOON_S) == []


def test_cancelling_stops_all_descendants(jobs, tmp_path: Path) -> None:
    run = jobs["cancelled"].shell.start(tmp_path)
    (pid,) = until(lambda: starts(tmp_path))
    watcher = watcher_of(pid)
    run.cancel()
    until(lambda: all(map(has_ended, [*descendants(tmp_path), watcher])))


def test_a_timeout_stops_all_descendants_before_the_next_attempt(jobs, tmp_path: Path) -> None:
    run = jobs["timed out"].shell.start(tmp_path, timeout_s=2, attempts=10)
    assert run.result(SOON_S) == []
    assert len(descendants(tmp_path)) > len(COMMANDS)


def test_a_coroutine_can_handle_signals(jobs, tmp_path: Path) -> None:
    run = jobs["signals"].listen.start(tmp_path)
    until(lambda: starts(tmp_path) or run.status().has_ended)
    for pid in starts(tmp_path):
        os.kill(pid, signal.SIGTERM)
    assert run.result(SOON_S) is True


def test_a_signal_handler_can_save_a_checkpoint_during_another(jobs) -> None:
    assert jobs["handler"].save("handler", timeout_s=SOON_S) == "saved"


def test_a_forked_child_cannot_emit_or_save(jobs) -> None:
    assert jobs["fork"].save("fork", timeout_s=SOON_S) == 2


def test_the_error_of_a_signal_handler_fails_a_coroutine(jobs) -> None:
    run = jobs["alarm"].ring.start()
    with pytest.raises(TimeoutError, match="the alarm has rung"):
        run.result(SOON_S)
    assert [attempt.state for attempt in run.steps()[0].attempts] == ["failed"]


def test_a_step_does_not_clean_up_at_the_deadline_of_a_drain(jobs, tmp_path: Path) -> None:
    """It might delete what it has saved for the next attempt."""
    run = jobs["drained"].outlast.start(tmp_path)
    assert run.result(SOON_S) == "moved"
    assert "was drained" in run.steps()[0].attempts[0].error
    assert not (tmp_path / "cleaned up").exists()


def test_the_wait_for_resources_counts_toward_no_timeout(jobs, tmp_path: Path) -> None:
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


def test_cancelling_stops_a_process_that_waits_for_resources(jobs, tmp_path: Path) -> None:
    run = jobs["infeasible"].fit.start(tmp_path, ray_options={"resources": {"TPU": 1}})
    until(processes)
    run.cancel()
    until(lambda: not processes())


def test_a_cancelled_process_exits_with_its_tasks_even_without_a_host(jobs, tmp_path: Path) -> None:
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


def test_a_restored_copy_has_its_own_process_and_a_shutdown_stops_it(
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
