"""Limits faults by checking whether an island can survive the loss of a citizen."""

from collections.abc import Iterable, Iterator, Mapping

from paxos_ray.core.government import Government
from paxos_ray.core.log import Entry
from paxos_ray.core.messages import Accept, Promised, Write
from tests.simulator.world.citizen import SimulatedCitizen
from tests.simulator.world.random_world import RandomWorld


def known_governments(citizen: SimulatedCitizen) -> Iterator[Government]:
    """Yield the citizen's committed government and any that it has accepted."""
    government = citizen.legislator.government
    if government is not None:
        yield government
    register = citizen.legislator.register
    if register is not None:
        yield from _governments(register.entries)


def _governments(entries: Iterable[Entry]) -> Iterator[Government]:
    return (entry.body for entry in entries if entry.position.entry == 0)


def may_stop(world: RandomWorld, victim: SimulatedCitizen) -> bool:
    """Return whether the island can survive without `victim`.

    The live citizens must form a majority in every parliament that is committed, accepted by a
    voter, or in an in-flight message. One or two extra votes are held in reserve because a
    constituent whose death is undetected may still be given a seat, and no island survives a
    pending parliament without a majority.
    """
    living = {citizen.id: citizen.cookie for citizen in world.living() if citizen is not victim}
    for government in _binding_governments(world, victim):
        if not _survives(government, living, victim, world):
            return False
    return bool(living)


def _binding_governments(world: RandomWorld, victim: SimulatedCitizen) -> Iterator[Government]:
    known = [citizen.legislator.government for citizen in world.living()]
    yield from _newest(known)
    yield from _newest(
        world.durable_government(citizen) for citizen in world.living() if citizen is not victim
    )
    for citizen in world.living():
        if citizen is not victim:
            governments = list(known_governments(citizen))
            if any(citizen.id in view.parliament for view in governments):
                yield from governments
    for message in world.network.in_flight():
        if isinstance(message, Write):
            yield from _governments(message.proposals)
        elif isinstance(message, Accept):
            yield from _governments(message.chain)
        elif isinstance(message, Promised) and message.register is not None:
            yield from _governments(message.register.entries)


def _newest(governments: Iterable[Government | None]) -> list[Government]:
    return sorted((g for g in governments if g is not None), key=lambda g: g.number)[-1:]


def _survives(
    government: Government,
    living: Mapping[str, object],
    victim: SimulatedCitizen,
    world: RandomWorld,
) -> bool:
    if not government.lists(victim.id, victim.cookie):
        return True
    if victim.id in government.constituents and victim.id not in government.acclimated:
        return True
    alive = [id for id, citizen in government.citizens.items() if living.get(id) == citizen.cookie]
    seats, seated = len(government.parliament), sum(id in alive for id in government.parliament)
    unnoticed = sum(
        id not in alive and id in government.acclimated for id in government.constituents
    )
    if seats <= world.settings.parliament_size - 2 and seated - min(2, unnoticed) < seats // 2:
        return False
    if seats > world.settings.odd_floor:  # removing a live member may also remove its seat
        unnoticed += sum(id in alive and world.citizens[id].leaving for id in government.parliament)
    return seated - min(1, unnoticed) >= government.quorum
