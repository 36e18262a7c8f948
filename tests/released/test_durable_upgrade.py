"""A stored island of the oldest release that is served is upgraded while clients of both releases
use its durable actors. Before that, it goes back from an upgrade that it has started."""

from __future__ import annotations

from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.machines.level import LEVEL
from tests.released.installed import (
    CITIZENS,
    RENEW,
    SERVED,
    Packages,
    Program,
    assert_replicas_agree,
    old_and_new,
    releases_of_citizens,
)
from tests.released.payments import ACCOUNTS
from tests.released.waiting_jobs import KEYS
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.ray]

PAYMENTS = Path(__file__).with_name("payments.py")
ALBUMS = Path(__file__).with_name("albums.py")
JOBS = Path(__file__).with_name("waiting_jobs.py")
HOST_PIDS = "sorted({accounts[key].host_pid() for key in range(ACCOUNTS)})"
ROUNDS_PER_STAGE = 5


def test_each_call_message_and_timer_counts_once(tmp_path: Path) -> None:
    packages = Packages(tmp_path, SERVED)
    storage = tmp_path / "storage"
    launch = f"str(island := paxos_ray.launch('shop', 3, storage={str(storage)!r}, progress=False))"
    with old_and_new(packages) as (old, new):
        clients = {"old": old, "new": new}
        for client in clients.values():
            for program in (PAYMENTS, ALBUMS):
                client.ask(f"globals().update(runpy.run_path({str(program)!r}))")
        old.ask(launch)
        old.ask("fill_albums(island)")
        go_there_and_back(packages, old)
        old.ask("str(accounts := island.actors('accounts', Account, hosts=2))")
        new.ask("str(island := paxos_ray.attach('shop'))")
        new.ask("str(accounts := island.actors('accounts'))")
        for payer, client in clients.items():
            client.ask(f"str(paying := Paying(accounts, {payer!r}))")

        def run_stage() -> set[int]:
            """Let both clients use both hosts for some rounds. Returns the hosts' process ids."""
            pids = until(lambda: len(found := new.ask(HOST_PIDS)) == 2 and found)
            for client in clients.values():
                await_rounds(client)
            return set(pids)

        first_host, second_host = run_stage()
        citizens = new.ask(CITIZENS)

        packages.install_beside()
        new.ask(f"os.kill({first_host}, 9)")
        assert second_host in run_stage(), "an old and a new host beside old citizens"

        renewed = new.ask(RENEW)
        assert len(renewed) == 3 and not set(renewed) & set(citizens)
        assert not run_stage() & {first_host, second_host}, "only a client is old"

        results = {payer: client.ask("paying.stop()") for payer, client in clients.items()}
        until(lambda: new.ask("(status := accounts.status()).timers + status.waiting") == 0)
        assert new.ask("len(accounts.dead())") == 0
        for key in range(ACCOUNTS):
            check_history(key, old.ask(f"accounts[{key}].history()"), results)
        assert_replicas_agree(new)
        old.ask(f"str(island.backup({str(tmp_path / 'backup')!r}, progress=False))")

        new.ask("str(island.shutdown())")
        assert len(list(storage.rglob("*-state"))) == 3
        new.ask(launch)
        new.ask("check_albums(island)")
        for key in range(ACCOUNTS):
            check_history(key, new.ask(f"island.actors('accounts')[{key}].history()"), results)


def test_an_old_host_takes_starts_and_resumes_the_runs_of_new_hosts(tmp_path: Path) -> None:
    """The island keeps its level, so new hosts write journals that the old release can replay."""
    release = SERVED
    packages = Packages(tmp_path, release)
    with old_and_new(packages) as (old, new):
        old.ask("str(paxos_ray.launch('shop', 3, progress=False))")
        packages.upgrade()
        new.ask("str(island := paxos_ray.attach('shop'))")
        new.ask("str(island.renew(keep_level=True, timeout_s=LIMIT_S, progress=False))")
        old.ask(f"globals().update(runpy.run_path({str(JOBS)!r}))")
        old.ask("str(paxos_ray.attach('shop').actors('jobs', WaitingJob, hosts=2))")
        new.ask("str(jobs := island.actors('jobs')), str(runs := [])")

        def hosts() -> dict[int, str]:
            return dict(new.ask(f"[jobs[key].host() for key in range({KEYS})]"))

        def start(keys: range) -> None:
            new.ask(f"runs.extend(jobs[key].work.start() for key in {keys!r})")
            until(lambda: new.ask("all(run.status().state == 'waiting' for run in runs)"))

        first, second = until(lambda: len(found := hosts()) == 2 and found)
        start(range(KEYS, 2 * KEYS))
        packages.install_beside(release)
        new.ask(f"os.kill({first}, 9), os.kill({second}, 9)")
        until(lambda: set(hosts().values()) == {release})
        start(range(2 * KEYS, 3 * KEYS))
        new.ask("str([run.signal('go') for run in runs])")
        results = new.ask("[run.result(LIMIT_S) for run in runs]")
        assert results == [[paxos_ray.__version__, release]] * KEYS + [[release, release]] * KEYS


def test_an_old_host_gets_no_runs_of_a_new_host_once_the_level_has_risen(tmp_path: Path) -> None:
    """A new host dies during a renewal, before the last old one is replaced."""
    packages = Packages(tmp_path, SERVED)
    with old_and_new(packages) as (old, new):
        old.ask(f"globals().update(runpy.run_path({str(JOBS)!r}))")
        old.ask("str(island := paxos_ray.launch('shop', 3, progress=False))")
        old.ask("str(island.actors('jobs', WaitingJob, hosts=2))")
        new.ask("str(island := paxos_ray.attach('shop')), str(jobs := island.actors('jobs'))")

        def hosts() -> dict[str, int]:
            found = new.ask(f"[jobs[key].host() for key in range({KEYS})]")
            return {release: pid for pid, release in found}

        packages.install_beside()
        new.ask(f"os.kill({hosts()[SERVED]}, 9)")
        pid = until(lambda: len(found := hosts()) == 2 and found)[paxos_ray.__version__]
        renewal = "__import__('importlib').import_module('paxos_ray.island.renewal')"
        new.ask(f"setattr({renewal}, 'renew_hosts', lambda *_: None)")
        new.ask(RENEW)
        until(lambda: new.ask("island.status().level") == LEVEL)
        new.ask(f"str(runs := [jobs[key].work.start() for key in range({KEYS}, {2 * KEYS})])")
        until(lambda: new.ask("all(run.status().state == 'waiting' for run in runs)"))

        new.ask(f"os.kill({pid}, 9), str([run.signal('go') for run in runs])")

        def states() -> set[str]:
            return set(new.ask("[run.status().state for run in runs]"))

        until(lambda: states() <= {"completed", "paused"})
        assert states() == {"completed"}


def go_there_and_back(packages: Packages, old: Program) -> None:
    """Replace all citizens but one by new ones, and then by old ones again."""
    _, *leaving = old.ask(CITIZENS)
    packages.install_beside()
    old.ask("str(island.scale(5, progress=False))")
    old.ask(f"str(island.scale(3, leaving={leaving}, progress=False))")
    assert releases_of_citizens(old) == {SERVED, paxos_ray.__version__}
    packages.remove_beside()
    old.ask(RENEW)
    assert releases_of_citizens(old) == {SERVED}


def await_rounds(client: Program) -> None:
    target = client.ask("paying.rounds()") + ROUNDS_PER_STAGE
    until(lambda: client.ask("paying.rounds()") >= target)


def check_history(
    key: int, history: dict[str, list[list[object]]], results: dict[str, list[list[int]]]
) -> None:
    """Check that an account has handled each payment once in each way, and in its payer's order."""
    for payer, rounds in results.items():
        numbers = {
            method: [number for name, number in payments if name == payer]
            for method, payments in history.items()
        }
        expected = list(range(len(rounds)))
        assert numbers["paid"] == numbers["received"] == numbers["announced"] == expected
        assert sorted(numbers["settled"]) == expected
        positions = [history["paid"].index([payer, number]) + 1 for number in expected]
        assert [each[key] for each in rounds] == positions, "each reply is that of its own call"
