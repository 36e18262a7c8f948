"""Decides which change of government comes next: the first that applies.

Each kind of change has a function that yields the changes of this kind that can be made now, the
best one first.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from paxos_ray.core import changes
from paxos_ray.core.government import Citizen, Government


class JoinRequest(NamedTuple):
    """A request to add a citizen. `acclimated` says that it needs no snapshot."""

    citizen: Citizen
    acclimated: bool


class LeaderView(NamedTuple):
    """The leader's knowledge of the citizens when it chooses a change. All ids are in a fixed
    order.

    `reached` answered under this government. `away` did not answer lately, `lost` not for
    `timeout`. `loading` lack the application's state, `stuck` have lacked it for longer than the
    limit. `acclimated` report that they have it, although the government does not list them.
    `emigrants` are to be removed, `newcomers` added. `size` is the most voters to have, `floor` the
    fewest to shrink to. `successor` is the citizen that should lead instead, if any.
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
    """The next government; None if nothing needs to change, or nothing can be changed yet."""
    kinds = (
        *(_emigrate, _relieve, _replace, _contract),
        *(_depart, _promote, _acclimate, _arrive, _hand_over),
    )
    return next((after for kind in kinds for after in kind(government, view)), None)


def may_seat(view: LeaderView, id: str) -> bool:
    """Whether a citizen may get a vote, or a seat in the majority: it must be reachable, and not
    about to be removed."""
    return id in view.reached and id not in view.away and id not in view.emigrants


def _ready(government: Government, view: LeaderView) -> list[str]:
    """The constituents that may get a vote. A citizen listed as acclimated may have lost its state
    since."""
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
    """A government with fewer voters: one less by removing `id` if their number is odd, else by
    `contract`. None at the floor, or if it is not known that a strict majority of those that stay
    has the state."""
    if len(government.parliament) > view.floor:
        if len(government.parliament) % 2:
            smaller = changes.depart(government, id)
        else:
            smaller = changes.contract(government, _leaving(government, view))
        if smaller.covered_by([id for id in view.reached if id not in view.loading]):
            yield smaller


def _leaving(government: Government, view: LeaderView) -> str:
    """The voter that `contract` turns into a constituent: the last that is unreachable, else the
    last that is to be removed, else the last that lacks the state, else the last."""
    minority = (government.majority[-1], *government.minority)
    for unwelcome in (view.away, view.emigrants, view.loading):
        for id in reversed(minority):
            if id in unwelcome:
                return id
    return minority[-1]


def _relieve(government: Government, view: LeaderView) -> Iterator[Government]:
    """Move a citizen that does not get its state out of the majority: there it would stop all
    trimming."""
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
    """The two constituents that can get a vote now, or none."""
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
    """Let another citizen lead, if all citizens are healthy and none waits to be added. The
    present leader keeps its vote: only it may know of the change, and then it must run for election
    if the change fails.

    A removal that cannot be made yet does not prevent it: whoever asked for it may be gone, and
    otherwise asks the new leader again."""
    view = view._replace(emigrants=())
    healthy = all(
        id in government.acclimated and id not in view.loading and may_seat(view, id)
        for id in government.citizens
    )
    keeps_vote = len(government.minority) > 0
    if view.successor is not None and healthy and keeps_vote and not view.newcomers:
        yield changes.hand_over(government, view.successor)
