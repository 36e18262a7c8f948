"""It does not matter which release has launched an island. It is renewed to each of the `BRIDGES`,
and then to this release, although Ray restarts its processes from the classes of the first."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.machines.level import LEVEL
from tests.released.installed import (
    BRIDGES,
    CITIZENS,
    DEPUTY,
    RENEW,
    Failed,
    Packages,
    Program,
    ask_restarted,
    assert_replicas_agree,
    cluster,
    has_deputy,
    release_of,
    releases_of_citizens,
)
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.ray]

LEVEL_IN_USE = "[sold.value(), island._client.level][1]"
PEER = "sys.modules['paxos_ray.transport.peer'].Peer"
SAMPLES = "__import__('importlib').import_module('paxos_ray.island.viewer').recent_samples(island)"

HANDLES = {
    "island": "island",
    "sold": "island.counter('sold')",
    "stock": "island.map('stock')",
    "till": "island.lock('till')",
    "seats": "island.semaphore('seats', 3)",
    "jobs": "island.queue('jobs')",
    "clerk": "island.election('clerk')",
    "ids": "island.sequence('ids')",
    "inventory": "island.deploy('inventory', Inventory, rope=5)",
}

BEFORE = {
    "stock.put('rope', [3, 'm'])": 1,
    "till.acquire()": 1,
    "seats.acquire(2)": 1,
    "jobs.put('paint')": 1,
    "clerk.campaign('ann')": 1,
    "ids.reserve(5)": 1,
    "inventory.take('rope', 2)": 3,
}
"""Calls of the old client before the upgrade, and their results."""

AFTER = {
    "stock.get('rope')": [3, "m"],
    "till.holder()[0]": 1,
    "seats.available()": 1,
    "jobs.take(timeout_s=60).value": "paint",
    "clerk.leader()[:2]": [1, "ann"],
    "ids.reserve()": 6,
    "inventory.take('rope', 1)": 2,
}
"""Calls of the new client after the upgrade, and their results. It uses handles that the old client
has pickled."""


def renew_to(release: str, packages: Packages, start_client: Callable[[Path], Program]) -> Program:
    """Install a release and renew the island with it. Returns a client with that release."""
    packages.install_beside(release)
    client = start_client(packages.of(release))
    client.ask("str(island := paxos_ray.attach('shop'))")
    client.ask(RENEW)
    assert releases_of_citizens(client) == {release}
    until(lambda: has_deputy(client))  # otherwise it could load modules of two releases
    return client


def test_an_island_is_upgraded_while_it_is_used(tmp_path: Path) -> None:
    packages = Packages(tmp_path, "0.3.0")
    storage = str(tmp_path / "storage")
    with cluster(packages) as start_client:
        first, new = map(start_client, (packages.old, packages.new))
        first.ask(f"str(island := paxos_ray.launch('shop', 3, storage={storage!r}))")
        # Ray keeps the processes of tasks, which have then loaded the first release.
        assert sorted(first.ask("ray.get([sell.remote(island) for _ in range(2)])")) == [1, 2]
        until(lambda: has_deputy(first))  # otherwise it could load modules of two releases
        for bridge in BRIDGES:
            old = renew_to(bridge, packages, start_client)
        for name, made in HANDLES.items():
            old.ask(f"str({name} := {made})")
        old.ask("str(watch := inventory.watch('rope'))")
        assert {call: old.ask(call) for call in BEFORE} == BEFORE
        things = old.ask(f"pickled({{name: globals()[name] for name in {list(HANDLES)}}})")
        new.ask(f"globals().update(unpickled({things!r}))")
        for client in (old, new):
            client.ask("str(counting := Counting(sold))")
        until(lambda: new.ask(LEVEL_IN_USE) == old.ask("paxos_ray.machines.LEVEL"))
        citizens = new.ask(CITIZENS)

        # An older coordinator launched these citizens, so they restart from its class.
        packages.install_beside()
        pid = new.ask("(last := island.status().citizens[-1]).pid")
        new.ask(f"os.kill({pid}, 9)")
        pids = "[each.pid for each in island.status().citizens if each.id == last.id]"
        until(lambda: new.ask(pids) not in ([], [None], [pid]))
        assert releases_of_citizens(new) == {BRIDGES[-1], paxos_ray.__version__}

        renewed = new.ask(RENEW)
        assert len(renewed) == 3 and not set(renewed) & set(citizens)
        until(lambda: new.ask(LEVEL_IN_USE) == LEVEL)
        old.ask("str(since := island.status().citizens[0].applied)")

        new.ask("os.kill(island.status().coordinator.pid, 9)")
        new.ask(f"ray.kill({DEPUTY}, no_restart=False)")
        check_both_clients(old, new)
        assert release_of(new, "coordinator") == paxos_ray.__version__

        counted = [value for client in (old, new) for value in client.ask("counting.stop()")]
        assert sorted(counted) == list(range(1, new.ask("sold.value()") + 1)), "each counts once"
        assert_replicas_agree(new)


def test_an_island_of_the_first_release_is_upgraded(tmp_path: Path) -> None:
    """Its own `renew` leaves its coordinator, which knows no feature levels."""
    packages = Packages(tmp_path, "0.1.0")
    increment = "paxos_ray.attach('shop').counter('sold').increment()"
    with cluster(packages) as start_client:
        first, new = map(start_client, (packages.old, packages.new))
        first.ask("str(island := paxos_ray.launch('shop', 3, progress=False))")
        assert first.ask(increment) == 1
        until(lambda: has_deputy(first))
        packages.install_beside(BRIDGES[0])
        first.ask(RENEW)
        with pytest.raises(Failed, match="with its own release"):
            new.ask(increment)
        for bridge in BRIDGES[1:]:
            renew_to(bridge, packages, start_client)

        packages.install_beside()
        new.ask("str(island := paxos_ray.attach('shop'))")
        new.ask(RENEW)
        assert releases_of_citizens(new) == {paxos_ray.__version__}
        ask_restarted(new, f"{PEER}({DEPUTY}, island.credentials).alive.remote().get(LIMIT_S)")
        new.ask("os.kill(island.status().coordinator.pid, 9)")
        assert new.ask(increment) == 2
        assert_replicas_agree(new)


def check_both_clients(old: Program, new: Program) -> None:
    assert {call: new.ask(call) for call in AFTER} == AFTER
    with pytest.raises(Failed, match="9 rope wanted") as refused:
        new.ask("inventory.take('rope', 9)")
    assert "OutOfStock" in refused.value.types

    # The old client can still release its lock, gets events, and reads the log.
    assert old.ask("till.release(1)") is None
    assert old.ask("[watch.next(60).event for _ in range(2)]") == [["took", 2], ["took", 1]]
    operations = (
        "(operation for entry in island.log(since, timeout_s=60) for operation in entry.operations)"
    )
    assert old.ask(f"next(each.value for each in {operations} if each.object == 'ids')") == 6

    # The coordinator has only the methods of 0.3.0, which knew no hosts, events or samples.
    new.ask("str(Echo := type('Echo', (), {'echo': lambda self, text: text}))")
    assert new.ask("island.actors('echoes', Echo, hosts=1)['a'].echo('hello')") == "hello"
    for client in (old, new):
        assert client.ask("len(island.status().citizens)") == 3
        assert {"coordinator", "upgraded"} <= {*client.ask("[e.kind for e in island.events()]")}
    until(lambda: new.ask(f"any(sample.writes_per_s for sample in {SAMPLES})"))
