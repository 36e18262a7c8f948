"""Programs that launch the same island, one after the other or at the same time."""

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import ray

from paxos_ray import (
    InvalidArgument,
    Island,
    NameTaken,
    StorageError,
    TimedOut,
    WrongSecret,
    attach,
    islands,
    launch,
    recover,
)
from paxos_ray.island import launcher, recovery
from paxos_ray.island.control import Control
from paxos_ray.transport.ray_calls import actors_of, names
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, namespace
from tests.island.majority_loss import await_lost, kill_but
from tests.support.forked_program import run_program
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]


def get(name: str, **settings: Any) -> Island:
    return launch(name, timeout_s=SOON_S, progress=False, get_if_exists=True, **settings)


def test_a_program_that_is_started_again_finds_its_island(name: str) -> None:
    assert get(name).counter("count").increment(1, timeout_s=SOON_S) == 1
    with pytest.raises(NameTaken, match="attach to it, or launch it with get_if_exists"):
        launch(name)
    again = get(name, citizens=5, session_ms=10_000)
    assert again.counter("count").increment(1, timeout_s=SOON_S) == 2
    assert again.status(timeout_s=SOON_S).population == 3, "it stays as it is"
    with pytest.raises(WrongSecret):
        get(name, secret="correct horse battery staple")


def test_programs_started_at_the_same_time_share_an_island(name: str) -> None:
    @ray.remote(num_cpus=0)
    def program() -> int:
        return get(name).counter("count").increment(1, timeout_s=SOON_S)

    assert sorted(ray.get([program.remote() for _ in range(3)], timeout=2 * SOON_S)) == [1, 2, 3]
    assert len(attach(name).government(SOON_S).parliament) == 3


def test_an_island_can_be_launched_after_a_failed_launch(name: str) -> None:
    with pytest.raises(TimedOut):
        launch(name, timeout_s=0.0, progress=False)
    assert name not in islands()
    assert get(name).counter("count").increment(1, timeout_s=SOON_S) == 1


def test_the_citizens_start_before_the_coordinator_is_asked(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    early: list[str] = []
    ask = Control.ask

    def noting(self: Control, call: Any, *arguments: Any, **options: Any) -> Any:
        if call.method == "found":
            early.extend(actors_of(name, CITIZEN))
        return ask(self, call, *arguments, **options)

    monkeypatch.setattr(Control, "ask", noting)
    island = get(name)
    assert len(early) == 3
    assert sorted(island.government(SOON_S).citizens) == sorted(early)
    assert "launched" in [event.kind for event in island.events()]


def test_an_interrupted_launch_kills_its_citizens_even_without_a_coordinator(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(*_: Any) -> None:
        ray.kill(ray.get_actor(COORDINATOR, namespace=namespace(name)))
        raise KeyboardInterrupt

    monkeypatch.setattr(Control, "ask", interrupted)
    monkeypatch.setattr(launcher, "kill_actors", lambda *_: None)  # as if no citizen answered
    with pytest.raises(KeyboardInterrupt):
        get(name)
    until(lambda: not names(name))


@pytest.mark.may_log("this citizen cannot start")
def test_a_founder_that_cannot_make_its_file_fails_the_launch(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / name).touch()
    monkeypatch.setattr(launcher, "await_files", lambda *_: None)  # as if the disk failed later
    with pytest.raises(StorageError, match=name):
        get(name, storage=tmp_path)
    until(lambda: not names(name))


def test_launch_waits_for_an_island_that_is_being_recovered(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    island = get(name)
    counter = island.counter("count")
    assert counter.increment(1, timeout_s=SOON_S) == 1
    island.settled(timeout_s=SOON_S)
    kill_but(island, 1)
    await_lost(counter)
    began, go_on, retire = threading.Event(), threading.Event(), recovery._retire

    def later(*arguments: Any) -> Any:
        began.set()
        assert go_on.wait(SOON_S)
        return retire(*arguments)

    monkeypatch.setattr(recovery, "_retire", later)
    with ThreadPoolExecutor() as pool:
        recovering = pool.submit(recover, name, accept_loss=True, progress=False)
        assert began.wait(SOON_S)
        with pytest.raises(NameTaken, match="being recovered"):
            launch(name)
        with pytest.raises(TimedOut, match="being recovered"):
            launch(name, timeout_s=0.0, get_if_exists=True)
        getting = pool.submit(get, name)
        go_on.set()
        assert getting.result(SOON_S).counter("count").increment(1, timeout_s=SOON_S) == 2
        recovering.result(SOON_S)


def test_an_island_without_a_coordinator_is_not_replaced_by_an_empty_one(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(launcher, "_SHUTDOWN_S", 0.5)
    assert get(name).counter("count").increment(1, timeout_s=SOON_S) == 1
    ray.kill(ray.get_actor(COORDINATOR, namespace=namespace(name)))
    with pytest.raises(NameTaken, match="recover"):
        get(name)
    with pytest.raises(NameTaken, match="recover"):
        launch(name, timeout_s=10, progress=False)
    recover(name, timeout_s=SOON_S, progress=False)
    assert get(name).counter("count").increment(1, timeout_s=SOON_S) == 2


def test_a_failed_launch_does_not_affect_another_client_s_island(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The island is shut down during the launch, and another client launches one of that name."""
    other: list[Any] = []
    ask = Control.ask

    def replaced(self: Control, call: Any, *arguments: Any, **options: Any) -> Any:
        if call.method == "found" and not other:
            other.append(self)
            attach(name).shutdown()
            other[0] = launch(name, timeout_s=SOON_S, progress=False)
            raise TimedOut("too late")
        return ask(self, call, *arguments, **options)

    monkeypatch.setattr(Control, "ask", replaced)
    with pytest.raises(TimedOut, match="too late"):
        launch(name, timeout_s=SOON_S, progress=False)
    assert other[0].counter("count").increment(1, timeout_s=SOON_S) == 1


def test_get_if_exists_must_be_a_bool() -> None:
    with pytest.raises(InvalidArgument, match="get_if_exists"):
        launch("never", get_if_exists="yes")  # type: ignore[arg-type]


def test_finding_the_island_of_another_namespace_warns(cluster: str, name: str) -> None:
    def launch_in(ray_namespace: str) -> str:
        source = (
            "import sys, ray, paxos_ray\n"
            "ray.init(sys.argv[1], namespace=sys.argv[2])\n"
            "paxos_ray.launch(sys.argv[3], citizens=1, get_if_exists=True)"
        )
        program = run_program(source, cluster, ray_namespace, name)
        assert program.returncode == 0, program.stderr
        return program.stderr.decode()

    warning = "was launched from the Ray namespace 'production'"
    assert warning not in launch_in("production")
    assert warning not in launch_in("production")
    assert f"<string>:3: UserWarning: island {name!r} {warning}" in launch_in("staging")
    with pytest.warns(UserWarning, match=warning):
        get(name)
