"""Runs a scripted world automatically: timers fire and messages arrive immediately.

Scenarios use this when individual messages do not matter.
"""

from collections.abc import Callable, Iterator, Sequence

from paxos_ray.core.government import Government
from paxos_ray.core.messages import Prepare, Request, Write
from tests.simulator.scenario.scripted_world import (
    PulseFlight,
    ScriptedWorld,
    UnknownReference,
)
from tests.simulator.world.citizen import SimulatedCitizen
from tests.simulator.world.monitor import Violation

MAX_PULSES_AT_ONCE = 10_000
"""More pulses than this at one instant count as an infinite loop."""

PATIENCE = 60
"""How long to wait for a condition, as a multiple of the `timeout` setting."""

Condition = Callable[[ScriptedWorld], bool]


def run(
    world: ScriptedWorld, ms: int, only: Sequence[str] | None = None, until: Condition | None = None
) -> bool:
    """Run the world for `ms`, stopping early if the `until` condition is met.

    Returns whether the condition was met. Pulses that no command has used are delivered. If `only`
    is given, only those citizens run. Citizens that do not run receive nothing.
    """
    for id in only or ():
        world.alive(id)
    end = world.clock.now + ms
    before, world.running = world.running, True
    try:
        while True:
            if _carry_all(world, only, until):
                return True
            due = [
                at
                for citizen in _running_citizens(world, only)
                if (at := _due(world, citizen)) is not None
            ]
            if world.clock.now >= end:
                return False
            world.clock.now = min([end, *due])
            for citizen in _running_citizens(world, only):
                wakeup = citizen.legislator.wakeup
                if wakeup is not None and wakeup <= citizen.now:
                    world.tick(citizen)
                    if until is not None and until(world):
                        return True
    finally:
        world.running = before
        if not before:
            world.name_flights()


def settle(world: ScriptedWorld) -> None:
    """Run until nothing has changed for two timeouts."""
    timeout = world.settings.timeout
    end = world.clock.now + PATIENCE * timeout
    before = None
    while world.clock.now < end:
        run(world, 2 * timeout)
        now = [
            (
                citizen.id,
                citizen.top,
                citizen.minimum,
                citizen.legislator.inspect().role,
                len(citizen.tickets),
            )
            for citizen in world.living()
        ]
        if now == before:
            return
        before = now
    world.report(f"not at rest within {PATIENCE * timeout} ms")


def grow(world: ScriptedWorld, ids: Sequence[str]) -> None:
    """Found an island and add the other citizens one by one. Only the result is reported."""
    trace, world.trace, world.running = world.trace, _ignore, True
    try:
        founder = world.found(ids[0])
        for id in ids[1:]:
            world.embark(founder, world.launch(id))
            if not run(world, PATIENCE * world.settings.timeout, until=_has_state(founder, id)):
                raise UnknownReference(f"{id} was not added")
        run(world, 2 * world.settings.timeout)
    finally:
        world.trace, world.running = trace, False


def _ignore(line: str) -> None:
    """Drop a line. The world still counts its event as reported."""


def _requests(world: ScriptedWorld, id: str) -> Iterator[Request]:
    """Yield the first request of each pulse from `id` that no command has used."""
    for flight in world.untouched.values():
        if flight.pulse.sender == id:
            yield flight.pulse.envelopes[0].request


CONDITIONS: dict[str, Callable[[ScriptedWorld, str], bool]] = {
    "leads": lambda world, id: world.citizen(id).leads,
    "stands": lambda world, id: any(
        isinstance(request, Prepare) for request in _requests(world, id)
    ),
    "writes": lambda world, id: any(
        isinstance(request, Write) and isinstance(request.proposals[-1].body, Government)
        for request in _requests(world, id)
    ),
}
"""The conditions that a run can wait for: a citizen leads, asks for promises, or writes a
government."""


def _has_state(leader: SimulatedCitizen, id: str) -> Condition:
    def has(_: ScriptedWorld) -> bool:
        government = leader.legislator.government
        return government is not None and id in government.acclimated

    return has


def _running_citizens(world: ScriptedWorld, only: Sequence[str] | None) -> list[SimulatedCitizen]:
    """Return the citizens that take part in a run."""
    return [
        citizen
        for citizen in world.living()
        if citizen.id not in world.paused and (only is None or citizen.id in only)
    ]


def _due(world: ScriptedWorld, citizen: SimulatedCitizen) -> int | None:
    """Return the world time at which the citizen's next tick is due."""
    wakeup = citizen.legislator.wakeup
    return None if wakeup is None else max(wakeup - citizen.offset, world.clock.now + 1)


def _carry_all(world: ScriptedWorld, only: Sequence[str] | None, until: Condition | None) -> bool:
    """Deliver pulses and load snapshots until there is nothing left to do at this moment."""
    for _ in range(MAX_PULSES_AT_ONCE):
        if until is not None and until(world):
            return True
        running = [citizen.id for citizen in _running_citizens(world, only)]
        flight = _next_flight(world, running)
        if flight is not None:
            world.carry(flight, running)
        elif not _load(world, running):
            return False
    raise Violation("pulses end", f"{MAX_PULSES_AT_ONCE} were carried at {world.clock.now} ms")


def _next_flight(world: ScriptedWorld, running: Sequence[str]) -> PulseFlight | None:
    return next((f for f in world.untouched.values() if f.pulse.sender in running), None)


def _load(world: ScriptedWorld, running: Sequence[str]) -> bool:
    """Load the snapshot that some citizen needs. Returns whether there was one."""
    for id in running:
        citizen = world.citizens[id]
        donor = None if citizen.stateful or id in world.idle else citizen.legislator.donor
        if donor is None or donor not in running or not world.reaches(donor, id):
            continue
        if world.citizens[donor].stateful and load(world, id, donor):
            return True
    return False


def load(world: ScriptedWorld, id: str, donor: str) -> bool:
    """Take a snapshot of the donor's application and load it immediately."""
    name = world.snapshot(world.alive(donor))
    done = world.restore(world.alive(id), name)
    if world.running:
        del world.snapshots[name]
    return done
