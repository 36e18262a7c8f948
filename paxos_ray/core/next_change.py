"""Chooses the next change of government: the first kind that applies.

Each kind of change has a generator that yields the currently possible changes, best first.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from paxos_ray.core import changes
from paxos_ray.core.government import Citizen, Government


class JoinRequest(NamedTuple):
    """A request to add a citizen. `acclimated` means that it does not need a snapshot."""

    citizen: Citizen
    acclimated: bool


class LeaderView(NamedTuple):
    """What the leader knows about the citizens when it chooses a change.

    All collections of IDs have a deterministic order.

    Attributes:
        reached: Citizens that have responded under this government.
        away: Citizens that have not responded recently.
        lost: Citizens that have not responded for `timeout`.
        loading: Citizens that are missing the application state.
        stuck: Citizens that have been missing the state for longer than allowed.
        acclimated: Citizens that report having the state but are not yet listed as acclimated.
        emigrants: Citizens to remove.
        newcomers: Citizens to add.
        size: The maximum number of voters.
        floor: The minimum number of voters to shrink to.
        successor: The citizen that should take over as leader, if any.
    """

    reached: Collection[str]
    away: Collection[str]
    lost: Collection[str]
    loading: Collection[str]
    stuck: Collection[str]
    acclimated: Sequence[str]
    emigrants: Sequence[str]
    newcomers: Sequence[JoinRequest]
    size: int
    floor: int
    successor: str | None = None


def next_change(government: Government, view: LeaderView) -> Government | None:
    """Return the next government, or None if no change is needed or possible yet."""
    kinds = (
        *(_emigrate, _relieve, _replace, _contract),
        *(_depart, _promote, _acclimate, _arrive, _hand_over),
    )
    return next((after for kind in kinds for after in kind(government, view)), None)


def may_seat(view: LeaderView, id: str) -> bool:
    """Return whether a citizen is eligible for a vote or a seat in the majority.

    It must be reachable and not about to be removed.
    """
    return id in view.reached and id not in view.away and id not in view.emigrants


def _ready(government: Government, view: LeaderView) -> list[str]:
    """Return the constituents that are eligible to become voters.

    Being listed as acclimated is not enough, because a citizen may have lost its state since.
    """
    return [
        id
        for id in government.constituents
        if id in government.acclimated and id not in view.loading and may_seat(view, id)
    ]


def _emigrate(government: Government, view: LeaderView) -> Iterator[Government]:
    for id in view.emigrants:
        if id in government.constituents:
            yield changes.depart(government, id)
        elif id in government.minority:
            for substitute in _ready(government, view):
                yield changes.replace(government, id, substitute)
            yield from _shrink(government, view, id)
        elif id in government.majority:
            for other in government.minority:
                if may_seat(view, other):
                    yield changes.exchange(government, id, other)
            if len(government.parliament) % 2 == 0:
                yield from _shrink(government, view, id)


def _shrink(government: Government, view: LeaderView, id: str) -> Iterator[Government]:
    """Yield a government with one voter fewer.

    Removes `id` if the number of voters is odd, and uses `contract` otherwise. Yields nothing at
    the floor, or if a strict majority of the remaining voters is not known to have the state.
    """
    if len(government.parliament) > view.floor:
        if len(government.parliament) % 2:
            smaller = changes.depart(government, id)
        else:
            smaller = changes.contract(government, _voter_to_demote(government, view))
        if smaller.covered_by([id for id in view.reached if id not in view.loading]):
            yield smaller


def _voter_to_demote(government: Government, view: LeaderView) -> str:
    """Choose the voter that `contract` demotes to a constituent.

    In order of preference, this is the last one that is unreachable, the last that is due to be
    removed, the last that is missing the state, or simply the last.
    """
    minority = (government.majority[-1], *government.minority)
    for unwelcome in (view.away, view.emigrants, view.loading):
        for id in reversed(minority):
            if id in unwelcome:
                return id
    return minority[-1]


def _relieve(government: Government, view: LeaderView) -> Iterator[Government]:
    """Move a citizen stuck without the state out of the majority, where it blocks trimming."""
    for id in government.majority:
        for other in government.minority:
            if id in view.stuck and other not in view.loading and may_seat(view, other):
                yield changes.exchange(government, id, other)


def _replace(government: Government, view: LeaderView) -> Iterator[Government]:
    for id in government.minority:
        if id in view.lost or id in view.stuck:
            for substitute in _ready(government, view):
                yield changes.replace(government, id, substitute)


def _contract(government: Government, view: LeaderView) -> Iterator[Government]:
    if len(government.parliament) % 2 == 0 and not _promotable(government, view):
        yield from _shrink(government, view, "")


def _depart(government: Government, view: LeaderView) -> Iterator[Government]:
    for id in government.constituents:
        if id in view.lost or id in view.stuck:
            yield changes.depart(government, id)
    for id in government.minority:
        if id in view.lost and len(government.parliament) % 2:
            yield from _shrink(government, view, id)


def _promotable(government: Government, view: LeaderView) -> list[str]:
    """Return two constituents that can become voters now, or an empty list."""
    if len(government.parliament) + 2 > view.size:
        return []
    ready = _ready(government, view)
    return ready[:2] if len(ready) >= 2 else []


def _promote(government: Government, view: LeaderView) -> Iterator[Government]:
    if pair := _promotable(government, view):
        for mover in (*government.minority, *pair):
            if may_seat(view, mover):
                yield changes.promote(government, (pair[0], pair[1]), mover)


def _acclimate(government: Government, view: LeaderView) -> Iterator[Government]:
    for id in view.acclimated:
        if id in government.citizens and id not in government.acclimated:
            yield changes.acclimate(government, id)


def _arrive(government: Government, view: LeaderView) -> Iterator[Government]:
    for request in view.newcomers:
        if request.citizen.id not in government.citizens:
            yield changes.arrive(government, request.citizen, request.acclimated)


def _hand_over(government: Government, view: LeaderView) -> Iterator[Government]:
    """Transfer leadership if all citizens are healthy and none is waiting to join.

    The current leader keeps its vote. It may be the only citizen that knows about the change, in
    which case it must run for election if the change fails.

    A blocked removal does not prevent the handover. The caller that requested it may be gone, and
    if not, it will retry with the new leader.
    """
    view = view._replace(emigrants=())
    healthy = all(
        id in government.acclimated and id not in view.loading and may_seat(view, id)
        for id in government.citizens
    )
    keeps_vote = len(government.minority) > 0
    if view.successor is not None and healthy and keeps_vote and not view.newcomers:
        yield changes.hand_over(government, view.successor)
