"""Whether an island can survive the loss of a citizen."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from paxos_ray.core.government import Government
from paxos_ray.core.log import Entry
from paxos_ray.core.messages import Accept, Promised, Write
from paxos_ray.simulation.world.citizen import SimulatedCitizen
from paxos_ray.simulation.world.random_world import Island


def known_governments(who: SimulatedCitizen) -> Iterator[Government]:
    """The governments that concern `who`: the committed one, and those that it has accepted."""
    government = who.legislator.government
    if government is not None:
        yield government
    register = who.legislator.register
    if register is not None:
        yield from _governments(register.entries)


def _governments(entries: Iterable[Entry]) -> Iterator[Government]:
    return (entry.body for entry in entries if entry.position.entry == 0)


def may_stop(island: Island, victim: SimulatedCitizen) -> bool:
    """Whether the island can go on without `victim`.

    The living citizens must have a majority in each parliament that is committed, accepted by a
    voter, or in a message on its way. One more vote, or two, are reserved because a constituent
    that has died unnoticed may still be given a seat: no island survives a pending parliament
    without a majority.
    """
    living = {who.id: who.cookie for who in island.living() if who is not victim}
    for government in _binding(island, victim):
        if not _survives(government, living, victim, island):
            return False
    return bool(living)


def _binding(island: Island, victim: SimulatedCitizen) -> Iterator[Government]:
    known = [who.legislator.government for who in island.living()]
    yield from _newest(known)
    yield from _newest(island.lasting(who) for who in island.living() if who is not victim)
    for who in island.living():
        if who is not victim:
            bound = list(known_governments(who))
            if any(who.id in view.parliament for view in bound):
                yield from bound
    for message in island.network.under_way():
        if isinstance(message, Write):
            yield from _governments(message.proposals)
        elif isinstance(message, Accept):
            yield from _governments(message.chain)
        elif isinstance(message, Promised) and message.register is not None:
            yield from _governments(message.register.entries)


def _newest(governments: Iterable[Government | None]) -> list[Government]:
    return sorted((g for g in governments if g is not None), key=lambda g: g.number)[-1:]


def _survives(
    government: Government, living: Mapping[str, object], victim: SimulatedCitizen, island: Island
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
    if seats <= island.settings.parliament_size - 2 and seated - min(2, unnoticed) < seats // 2:
        return False
    if seats > island.settings.odd_floor:  # a living member that is removed may take its seat along
        unnoticed += sum(
            id in alive and island.citizens[id].leaving for id in government.parliament
        )
    return seated - min(1, unnoticed) >= government.quorum
