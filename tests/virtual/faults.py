"""Injects faults into a virtual island, and checks that it keeps serving and repairs itself."""

import asyncio
from collections.abc import Collection

from paxos_ray.coordinator.health import health_of
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, DEPUTIES
from tests.virtual.cluster import HEAD
from tests.virtual.island import NAME, VirtualIsland

FAULT_S = 20.0
"""How long a fault lasts. Ray needs three times as long to give up on a node."""

MAX_PAUSE_S = 4.0
MAX_DETOUR_S = 5.0
MAX_REPAIR_S = 90.0
STEADY_S = 8.0

_POLL_S = 0.25


def machines_by_role(island: VirtualIsland) -> dict[str, int]:
    """Name each machine after the most important process on it."""
    relays = [*island.relay_machines().values()]
    voters = [machine for machine in island.voter_machines() if machine not in relays]
    spares = [machine for machine in island.network.machines[1:] if machine not in relays + voters]
    return {
        "head": HEAD,
        **dict(zip(("coordinator", "deputy", "second"), relays, strict=False)),
        **{f"voter{number}": machine for number, machine in enumerate(voters, 1)},
        **{f"spare{number}": machine for number, machine in enumerate(spares, 1)},
    }


async def keeps_serving(
    island: VirtualIsland,
    governments: int,
    lost: Collection[int] = (),
    seconds: float = FAULT_S,
) -> None:
    """Let a fault last, and check the clients on all machines except the `lost` ones.

    The government may change at most `governments` times.
    """
    since, number = island.clock(), island.government.number
    while island.clock() - since < seconds:
        await asyncio.sleep(_POLL_S)
        acting = [machine for machine in island.acting_machines() if machine not in lost]
        assert len(acting) <= 1, "two deputies are acting"
    assert island.longest_wait_s(since, lost) <= MAX_PAUSE_S
    assert island.government.number - number <= governments


def assert_is_complete(island: VirtualIsland, citizens: int, lost: Collection[int]) -> None:
    """Check that all seats are filled without the `lost` machines."""
    machines = island.voter_machines()
    assert len(machines) == citizens and not {*machines} & {*lost}, machines


async def repair(
    island: VirtualIsland, citizens: int, governments: int, lost: Collection[int] = ()
) -> None:
    """Repair the network, and check that the island settles with no process to spare or missing.

    The clients on the `lost` machines wait for TCP to resend, so only the others are timed.
    """
    island.network.blocked.clear()
    since, number = island.clock(), island.government.number
    steady_since, steady_number = since, number
    while island.clock() - steady_since < STEADY_S:
        await asyncio.sleep(1.0)
        problem = await _problem(island, citizens)
        if problem or island.government.number != steady_number:
            steady_since, steady_number = island.clock(), island.government.number
        assert island.clock() - since < MAX_REPAIR_S, problem
    assert island.longest_wait_s(since, lost) <= MAX_PAUSE_S
    assert island.government.number - number <= governments


async def _problem(island: VirtualIsland, citizens: int) -> object:
    """Return what distinguishes the island from a newly launched one, if anything."""
    relays = [COORDINATOR, *DEPUTIES[: citizens // 2]]
    expected = sorted([*(CITIZEN + id for id in island.government.citizens), *relays])
    if sorted(island.cluster.names) != expected or len(expected) != citizens + len(relays):
        return sorted(island.cluster.names)
    if [name for name in island.process_names() if name in relays] != relays:
        return island.process_names()
    homes, voters = island.relay_machines().values(), island.voter_machines()
    if len({*homes} & {*voters}) < len(relays) or len({*voters}) < citizens:
        return island.relay_machines(), voters
    ended = [machine for machine, each in island.writers.items() if each.process.has_ended]
    if island.longest_wait_s(island.clock() - 1.0, ended) > 0.5:
        return "a write is waiting"
    try:
        report = await island.report()
    except TimeoutError:
        return "the coordinator does not respond"
    health, reason = health_of(NAME, report)
    return island.acting_machines() or (health != "healthy" and reason)
