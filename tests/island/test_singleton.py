"""`Island.singleton`: one actor of a class, which is replaced when it is lost."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import ray

from paxos_ray import InvalidArgument, Island, launch
from paxos_ray.transport.ray_calls import find_named
from tests.released.installed import unpacked
from tests.support.soon import SOON_S, until
from tests.support.suspend import suspend

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]


class Scheduler:
    """A service of which there must be one."""

    fencing_token: int

    def __init__(self, name: str, jobs: int = 0) -> None:
        self.name, self.jobs = name, jobs
        self.began_with = self.fencing_token

    def submit(self) -> int:
        self.jobs += 1
        return self.jobs

    def about(self) -> tuple[str, int, int, int]:
        return self.name, self.jobs, os.getpid(), self.began_with


class Greeter(Scheduler):
    """The same as an asynchronous actor."""

    async def greet(self) -> str:
        return f"{self.name} greets"


class Flaky(Scheduler):
    """A service whose constructor raises at some of its starts, which it counts in a file."""

    def __init__(self, starts: Path, *failing: int) -> None:
        with starts.open("a") as file:
            file.write(".")
        if len(starts.read_text()) in failing:
            raise ConnectionError("no database")
        super().__init__("flaky", len(starts.read_text()))


PROGRAM = """
import os, sys, paxos_ray, ray

class Holder:
    def __init__(self, value):
        self.value = value
    def about(self):
        return self.value, 0, os.getpid(), self.fencing_token

ray.init(sys.argv[1], log_to_driver=False)
island = paxos_ray.attach("singletons")
made = [island.singleton(name, Holder, value, ray_options={"num_cpus": 0}) for name, value in %s]
ray.get([each.about.remote() for each in made])
"""


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    island = launch("singletons")
    yield island
    island.shutdown()


def about(actor: Any) -> Any:
    """The actor's report on itself, once it runs."""

    def ask() -> Any:
        try:
            return ray.get(actor.about.remote(), timeout=SOON_S)
        except ray.exceptions.RayActorError:
            return None

    return until(ask)


def restarted(actor: Any) -> Any:
    """Kill the actor's process. Returns the report of its successor."""
    pid = about(actor)[2]
    os.kill(pid, signal.SIGKILL)
    return until(lambda: (result := about(actor))[2] != pid and result)


def test_there_is_one_and_another_takes_its_place(island: Island) -> None:
    options = {"num_cpus": 0}
    one = island.singleton("jobs", Scheduler, "ann", jobs=5, ray_options=options)
    assert ray.get(one.submit.remote(), timeout=SOON_S) == 6
    same = island.singleton("jobs", Scheduler, "bob", ray_options=options)
    name, jobs, pid, token = about(same)
    assert (name, jobs) == ("ann", 6)
    os.kill(pid, signal.SIGKILL)
    name, jobs, later, higher = until(lambda: (report := about(one))[2] != pid and report)
    assert (name, jobs) == ("ann", 5), "it was made with the same arguments"
    assert higher > token
    island.lock("singleton jobs").revoke(higher)
    assert until(lambda: (report := about(one))[2] != later and report)[3] > higher, "it has ended"


def test_a_class_needs_no_initialiser(island: Island) -> None:
    class Clock:
        fencing_token: int

        def tick(self) -> int:
            return self.fencing_token

    actor = island.singleton("clock", Clock, ray_options={"num_cpus": 0})
    assert ray.get(actor.tick.remote(), timeout=SOON_S) == 1
    with pytest.raises(TypeError):
        island.singleton("other", Clock, 5)


def test_a_frozen_one_exits_before_another_starts(island: Island) -> None:
    """It cannot renew its lock, and resumes after another actor could have taken it."""
    actor = island.singleton("frozen", Greeter, "cyd", ray_options={"num_cpus": 0})
    assert ray.get(actor.greet.remote(), timeout=SOON_S) == "cyd greets"
    _, _, pid, token = about(actor)
    suspend(pid)
    with island.lock("singleton frozen").held(timeout_s=SOON_S) as other:
        assert other > token
        os.kill(pid, signal.SIGCONT)
    assert until(lambda: (report := about(actor))[2] != pid and report)[3] > token


def test_anything_but_a_plain_class_is_rejected(island: Island) -> None:
    with pytest.raises(InvalidArgument, match="plain class"):
        island.singleton("x", ray.remote(Scheduler), "ann")
    with pytest.raises(InvalidArgument, match="takes a class"):
        island.singleton("x", "Scheduler")  # type: ignore[arg-type]
    with pytest.raises(InvalidArgument, match="cannot contain name"):
        island.singleton("x", Scheduler, "ann", ray_options={"name": "y"})


def test_arguments_outlive_the_program_that_gave_them(island: Island, cluster: str) -> None:
    values = '[("large", "x" * 200_000), ("referred", ray.put("y"))]'
    subprocess.run([sys.executable, "-c", PROGRAM % values, cluster], check=True, timeout=SOON_S)
    large, referred = (island.singleton(name, Scheduler) for name in ("large", "referred"))
    assert restarted(large)[0] == "x" * 200_000
    assert restarted(referred)[0] == "y"

    ray.kill(large)
    until(lambda: find_named("singleton large", island.name) is None)
    with pytest.raises(TypeError, match="ObjectRef"):
        island.singleton("large", Scheduler, "ann", jobs=[ray.put(1)])
    other = island.singleton("large", Scheduler, "ann", ray_options={"num_cpus": 0})
    assert about(other)[0] == "ann"
    assert island.large_map("singleton large").count() == 0, "the old arguments are deleted"


def test_a_singleton_of_release_0_4_restarts(island: Island, cluster: str) -> None:
    """Its pickled class refers to functions of the package by their names."""
    program = f"import sys; sys.path.insert(0, {str(unpacked('0.4.0'))!r})"
    program += PROGRAM % '[("old", "z")]'
    program += "assert paxos_ray.__version__ == '0.4.0'"
    subprocess.run([sys.executable, "-c", program, cluster], check=True, timeout=SOON_S)
    assert restarted(island.singleton("old", Scheduler))[0] == "z"


@pytest.mark.may_log("failed to start and will be restarted")
def test_a_constructor_that_raises_is_run_again(island: Island, tmp_path: Path) -> None:
    """After one success, more failures are accepted than a new singleton may have."""
    failing = 1, 3, 4, 5
    actor = island.singleton("flaky", Flaky, tmp_path / "n", *failing, ray_options={"num_cpus": 0})
    assert ray.get(actor.about.remote(), timeout=SOON_S)[1] == 2
    assert restarted(actor)[1] == 6


@pytest.mark.may_log("failed to start and will be restarted")
def test_a_constructor_that_never_worked_is_given_up(island: Island, tmp_path: Path) -> None:
    starts = tmp_path / "n"
    actor = island.singleton("broken", Flaky, starts, *range(99), ray_options={"num_cpus": 0})
    with pytest.raises(ray.exceptions.ActorDiedError, match="no database"):
        ray.get(actor.about.remote(), timeout=SOON_S)
    assert starts.read_text() == "..."
