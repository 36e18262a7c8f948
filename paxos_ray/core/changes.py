"""Changes of government, as pure functions that return a new, validated government.

Each function makes one permitted change, or builds the government that concludes an election.
`next_change.py` decides which change to make and which citizens it applies to. If a citizen is not
in the seat that a function expects, the result violates an invariant of `Government`, which raises
`InvalidGovernment`.
"""

from collections.abc import Container
from typing import Any

from paxos_ray.core.errors import InvalidGovernment
from paxos_ray.core.government import Citizen, Government
from paxos_ray.core.position import Position

FOUNDING = Position(1, 0)


def found(citizen: Citizen, position: Position = FOUNDING) -> Government:
    """Create a government whose only citizen already has the application state.

    `position` is `1/0` for a new island and higher for a refounded one.
    """
    return Government(
        position=position,
        majority=(citizen.id,),
        acclimated=(citizen.id,),
        arrived={citizen.id: position},
        citizens={citizen.id: citizen},
    )


def elect(
    government: Government, number: int, candidate: str, electorate: Container[str]
) -> Government:
    """Build the government that takes effect when `candidate` wins an election.

    The citizens and voters stay the same. The majority consists of the candidate plus just enough
    other members of `electorate` to form a strict majority, preferring members of the old majority.
    """
    others = [id for id in government.parliament if id != candidate and id in electorate]
    majority = (candidate, *others[: government.quorum - 1])
    minority = tuple(id for id in government.parliament if id not in majority)
    return _next(government, number, majority=majority, minority=minority)


def arrive(government: Government, citizen: Citizen, acclimated: bool = False) -> Government:
    """Add a constituent. Pass `acclimated` if it does not need a snapshot."""
    id, number = citizen.id, government.position.government + 1
    return _next(
        government,
        constituents=(*government.constituents, id),
        acclimated=(*government.acclimated, id) if acclimated else government.acclimated,
        arrived={**government.arrived, id: Position(number, 0)},
        citizens={**government.citizens, id: citizen},
    )


def acclimate(government: Government, id: str) -> Government:
    """Mark a citizen as having the application state."""
    return _next(government, acclimated=(*government.acclimated, id))


def depart(government: Government, id: str) -> Government:
    """Remove a constituent or a member of the minority."""
    if id not in government.citizens:
        raise InvalidGovernment(f"{id} is not a citizen of government {government.position}")
    return _next(
        government,
        minority=_without(government.minority, id),
        constituents=_without(government.constituents, id),
        acclimated=_without(government.acclimated, id),
        arrived={key: value for key, value in government.arrived.items() if key != id},
        citizens={key: value for key, value in government.citizens.items() if key != id},
    )


def replace(government: Government, member: str, substitute: str) -> Government:
    """Give a minority member's seat to a constituent.

    The replaced member becomes the last constituent.
    """
    return _next(
        government,
        minority=tuple(substitute if id == member else id for id in government.minority),
        constituents=(*_without(government.constituents, substitute), member),
    )


def exchange(government: Government, member: str, other: str) -> Government:
    """Swap the seats of a majority member and a minority member.

    `other` joins at the end of the majority. If `member` is the leader, the next majority member
    takes over.
    """
    return _next(
        government,
        majority=(*_without(government.majority, member), other),
        minority=tuple(member if id == other else id for id in government.minority),
    )


def hand_over(government: Government, id: str) -> Government:
    """Make any citizen the leader. Every citizen ahead of it moves back one seat."""
    ids = (*government.parliament, *government.constituents)
    if id not in ids:
        raise InvalidGovernment(f"{id} is not a citizen of government {government.position}")
    ids = (id, *_without(ids, id))
    seats, votes = len(government.majority), len(government.parliament)
    return _next(
        government,
        majority=ids[:seats],
        minority=ids[seats:votes],
        constituents=ids[votes:],
    )


def contract(government: Government, leaving: str) -> Government:
    """Reduce an even number of voters by one.

    The last majority member moves to the front of the minority. Then `leaving`, a member of the
    enlarged minority, becomes the first constituent.
    """
    minority = (government.majority[-1], *government.minority)
    return _next(
        government,
        majority=government.majority[:-1],
        minority=_without(minority, leaving),
        constituents=(leaving, *government.constituents),
    )


def promote(government: Government, pair: tuple[str, str], mover: str) -> Government:
    """Promote two constituents to voters.

    Both join at the end of the minority. Then `mover`, a member of the enlarged minority, moves to
    the end of the majority.
    """
    if pair[0] == pair[1]:
        raise InvalidGovernment(f"promote: the pair names {pair[0]} twice")
    return _next(
        government,
        majority=(*government.majority, mover),
        minority=_without((*government.minority, *pair), mover),
        constituents=tuple(id for id in government.constituents if id not in pair),
    )


def _next(government: Government, number: int | None = None, **changed: Any) -> Government:
    if number is None:
        number = government.position.government + 1
    if number <= government.position.government:
        raise InvalidGovernment(
            f"government {number} cannot follow government {government.position}"
        )
    fields = {name: getattr(government, name) for name in Government.model_fields}
    return Government(**{**fields, **changed, "position": Position(number, 0)})


def _without(ids: tuple[str, ...], id: str) -> tuple[str, ...]:
    return tuple(other for other in ids if other != id)
