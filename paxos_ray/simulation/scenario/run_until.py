"""Lets a stage run: citizens do what is due, and messages are delivered at once.

Scenarios use it where single messages do not matter.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from paxos_ray.core.government import Government
from paxos_ray.core.messages import Prepare, Request, Write
from paxos_ray.simulation.scenario.scripted_world import PulseFlight, Stage, Unknown
from paxos_ray.simulation.world.citizen import SimulatedCitizen
from paxos_ray.simulation.world.monitor import Violation

ENOUGH = 10_000
"""If more pulses than this are sent at one moment, they would never end."""

PATIENCE = 60
"""How many timeouts to wait for a condition."""

Condition = Callable[[Stage], bool]


def run(
    stage: Stage, ms: int, only: Sequence[str] | None = None, until: Condition | None = None
) -> bool:
    """Run all citizens, or `only` those, for `ms`, or until the condition is true. Returns whether
    it is.

    Pulses that no command has used are delivered. Citizens that do not run receive nothing.
    """
    for id in only or ():
        stage.alive(id)
    end = stage.agenda.now + ms
    before, stage.running = stage.running, True
    try:
        while True:
            if _carry_all(stage, only, until):
                return True
            due = [at for who in _those(stage, only) if (at := _due(stage, who)) is not None]
            if stage.agenda.now >= end:
                return False
            stage.agenda.now = min([end, *due])
            for who in _those(stage, only):
                wakeup = who.legislator.wakeup
                if wakeup is not None and wakeup <= who.now:
                    stage.tick(who)
                    if until is not None and until(stage):
                        return True
    finally:
        stage.running = before
        if not before:
            stage.name_flights()


def settle(stage: Stage) -> None:
    """Run until nothing has changed for two timeouts."""
    timeout = stage.settings.timeout
    end = stage.agenda.now + PATIENCE * timeout
    before = None
    while stage.agenda.now < end:
        run(stage, 2 * timeout)
        now = [
            (who.id, who.top, who.minimum, who.legislator.inspect().role, len(who.tickets))
            for who in stage.living()
        ]
        if now == before:
            return
        before = now
    stage.say(f"not at rest within {PATIENCE * timeout} ms")


def grow(stage: Stage, ids: Sequence[str]) -> None:
    """Found an island and add the other citizens one by one. Only the result is reported."""
    tell, stage.tell, stage.running = stage.tell, _ignore, True
    try:
        founder = stage.found(ids[0])
        for id in ids[1:]:
            stage.embark(founder, stage.launch(id))
            if not run(stage, PATIENCE * stage.settings.timeout, until=_has_state(founder, id)):
                raise Unknown(f"{id} was not added")
        run(stage, 2 * stage.settings.timeout)
    finally:
        stage.tell, stage.running = tell, False


def _ignore(line: str) -> None:
    """Report nothing, but have the stage note what it has reported."""


def _requests(stage: Stage, id: str) -> Iterator[Request]:
    """The first request of each pulse that `id` has sent and no command has used."""
    for flight in stage.untouched.values():
        if flight.pulse.sender == id:
            yield flight.pulse.envelopes[0].request


CONDITIONS: dict[str, Callable[[Stage, str], bool]] = {
    "leads": lambda stage, id: stage.who(id).leads,
    "stands": lambda stage, id: any(isinstance(it, Prepare) for it in _requests(stage, id)),
    "writes": lambda stage, id: any(
        isinstance(it, Write) and isinstance(it.proposals[-1].body, Government)
        for it in _requests(stage, id)
    ),
}
"""What a run can wait for: that a citizen leads, asks for promises, or writes a government."""


def _has_state(leader: SimulatedCitizen, id: str) -> Condition:
    def has(_: Stage) -> bool:
        government = leader.legislator.government
        return government is not None and id in government.acclimated

    return has


def _those(stage: Stage, only: Sequence[str] | None) -> list[SimulatedCitizen]:
    """The citizens that run."""
    return [
        who
        for who in stage.living()
        if who.id not in stage.paused and (only is None or who.id in only)
    ]


def _due(stage: Stage, who: SimulatedCitizen) -> int | None:
    """When the next tick of `who` is due, in the stage's time."""
    wakeup = who.legislator.wakeup
    return None if wakeup is None else max(wakeup - who.offset, stage.agenda.now + 1)


def _carry_all(stage: Stage, only: Sequence[str] | None, until: Condition | None) -> bool:
    """Deliver pulses and load snapshots until there is nothing left to do at this moment."""
    for _ in range(ENOUGH):
        if until is not None and until(stage):
            return True
        running = [who.id for who in _those(stage, only)]
        flight = _next(stage, running)
        if flight is not None:
            stage.carry(flight, running)
        elif not _load(stage, running):
            return False
    raise Violation("pulses end", f"{ENOUGH} were carried at {stage.agenda.now} ms")


def _next(stage: Stage, running: Sequence[str]) -> PulseFlight | None:
    return next((f for f in stage.untouched.values() if f.pulse.sender in running), None)


def _load(stage: Stage, running: Sequence[str]) -> bool:
    """Load the snapshot that some citizen needs. Returns whether there was one."""
    for id in running:
        who = stage.citizens[id]
        donor = None if who.stateful or id in stage.idle else who.legislator.donor
        if donor is None or donor not in running or not stage.reaches(donor, id):
            continue
        if stage.citizens[donor].stateful and load(stage, id, donor):
            return True
    return False


def load(stage: Stage, id: str, donor: str) -> bool:
    """Make a snapshot of the donor's application and load it at once."""
    name = stage.snapshot(stage.alive(donor))
    done = stage.restore(stage.alive(id), name)
    if stage.running:
        del stage.snapshots[name]
    return done
