"""An island of an earlier release is upgraded while clients of both releases use it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.released.installed import DEPUTY, Failed, Packages, Program, has_deputy, old_and_new
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.ray]

DAY = "stock.put('day', __import__('datetime').date(2026, 1, 2))"
"""A call with a value that needs feature level 2."""

SAMPLES = "__import__('importlib').import_module('paxos_ray.island.samples').recent_samples(island)"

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


@pytest.fixture
def packages(tmp_path: Path) -> Packages:
    return Packages(tmp_path, "0.1.0")


@pytest.fixture
def programs(packages: Packages) -> Iterator[tuple[Program, Program]]:
    with old_and_new(packages) as clients:
        yield clients


def is_too_early(client: Program) -> bool:
    """Whether the island still refuses values that are new in this release."""
    try:
        client.ask(DAY)
    except Failed as failed:
        if "UpgradeNeeded" not in failed.types:
            raise
        return True
    return False


def test_an_island_is_upgraded_while_it_is_used(
    packages: Packages, programs: tuple[Program, Program]
) -> None:
    old, new = programs

    # Launch an island with the old release. Run tasks, too: Ray keeps their processes, which have
    # loaded the old release.
    old.ask("str(island := paxos_ray.launch('shop', 3, progress=False))")
    assert sorted(old.ask("ray.get([sell.remote(island) for _ in range(2)])")) == [1, 2]
    for name, made in HANDLES.items():
        old.ask(f"str({name} := {made})")
    old.ask("str(watch := inventory.watch('rope'))")
    old.ask("str(days := stock.watch('day'))")
    assert {call: old.ask(call) for call in BEFORE} == BEFORE
    things = old.ask(f"pickled({{name: globals()[name] for name in {list(HANDLES)}}})")
    new.ask(f"globals().update(unpickled({things!r}))")
    for client in programs:
        client.ask("str(counting := Counting(sold))")
    assert is_too_early(new)
    citizens = new.ask("list(island.government().citizens)")

    until(lambda: has_deputy(old))  # else it could load modules of both releases
    packages.upgrade()
    renewed = old.ask("list(island.renew(timeout_s=LIMIT_S, progress=False).citizens)")
    assert len(renewed) == 3 and not set(renewed) & set(citizens)
    assert is_too_early(new), "its coordinator is of the old release"
    with pytest.raises(Failed, match="keeps no events"):
        new.ask("island.events()")
    with pytest.raises(Failed, match="keeps no samples"):
        new.ask(SAMPLES)
    old.ask("str(since := island.status().citizens[0].applied)")

    new.ask("os.kill(island.status().coordinator.pid, 9)")
    new.ask(f"ray.kill({DEPUTY}, no_restart=False)")
    until(lambda: not is_too_early(new))
    assert {call: new.ask(call) for call in AFTER} == AFTER
    with pytest.raises(Failed, match="9 rope wanted") as refused:
        new.ask("inventory.take('rope', 9)")
    assert "OutOfStock" in refused.value.types

    # The old client still works: it can release its lock, gets events, and reads a log with new
    # kinds of entries.
    assert old.ask("till.release(1)") is None
    assert old.ask("[watch.next(60).event for _ in range(2)]") == [["took", 2], ["took", 1]]
    operations = (
        "(operation for entry in island.log(since, timeout_s=60) for operation in entry.operations)"
    )
    assert old.ask(f"next(each.value for each in {operations} if each.object == 'ids')") == 6
    assert old.ask("days.next(60).event[1]") == "2026-01-02"
    assert old.ask("stock.get('day')") == "2026-01-02"

    # Ray has restarted the coordinator with the methods of the old release. It starts hosts, too.
    new.ask("str(Echo := type('Echo', (), {'echo': lambda self, text: text}))")
    assert new.ask("island.actors('echoes', Echo, hosts=1)['a'].echo('hello')") == "hello"
    assert old.ask("len(island.status().citizens)") == 3
    assert "coordinator" in new.ask("[event.kind for event in island.events()]")
    until(lambda: new.ask(f"any(sample.writes_per_s for sample in {SAMPLES})"))

    counted = [value for client in programs for value in client.ask("counting.stop()")]
    assert sorted(counted) == list(range(1, new.ask("sold.value()") + 1)), "each once, none lost"
    digests = new.ask("[citizen.digest for citizen in island.settled(LIMIT_S).citizens]")
    assert len(digests) == 3 and len(set(digests)) == 1
