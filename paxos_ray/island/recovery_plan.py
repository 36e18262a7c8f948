"""Plans the recovery of an island: computes from the holdings of its survivors whether it can and
may be recovered, and which data may be lost. `recovery` asks the survivors, and carries out the
plan."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from paxos_ray.core.election import possible_committers
from paxos_ray.core.government import Government
from paxos_ray.core.position import Position
from paxos_ray.core.retirement import can_elect, holds_all_acknowledged, inherited_entries, pending
from paxos_ray.core.state import uncommitted_part
from paxos_ray.island.status import seat
from paxos_ray.released_names import keep_names
from paxos_ray.wire.reports import Holdings
from paxos_ray.wire.signing import recovery_count

DEAD, SILENT = "dead", "silent"

Survivors = Mapping[str, Holdings]
"""The holdings of each survivor, by its id."""

_MAJORITY_ALIVE = (
    "a majority of the parliament is alive and answers, so nothing is lost: wait until it has "
    "elected a leader and replaced the dead citizens"
)


@dataclass(frozen=True, slots=True)
class Survivor:
    """A citizen that answers.

    - `committed`: the position of the last committed entry that it has.
    - `registered`: that of the last entry that it has accepted after those; None if there are none.
    - `applied`: the position that its state reflects; None if it has no state.
    """

    id: str
    seat: str
    pid: int
    node_id: str
    committed: Position
    registered: Position | None
    applied: Position | None


@dataclass(frozen=True, slots=True)
class Missing:
    """A citizen that does not answer. `how` is `dead` if Ray knows that, else `silent`: then it may
    come back."""

    id: str
    seat: str
    node_id: str
    how: str


@dataclass(frozen=True, slots=True)
class Prospect:
    """What a recovery would do, or has done.

    - `republic`: the cluster id of the survivors.
    - `government`: the last government that a survivor knows to be committed.
    - `heir`: the survivor with the most advanced state. The recovered island starts from that
      state.
    - `goes_on_after`: the position of the last entry that the recovered island takes over.
    - `registered`: how many of the last of these entries are accepted, but not known to be
      committed.
    - `losses`: a description of each possible loss; empty if no acknowledged write can be lost.
    - `lives`: whether a majority of the parliament is alive and answers.
    - `refused`: why the island cannot or must not be recovered; None if it can.
    """

    name: str
    republic: str
    government: Government
    survivors: tuple[Survivor, ...]
    missing: tuple[Missing, ...]
    heir: str | None
    goes_on_after: Position | None
    registered: int
    losses: tuple[str, ...]
    lives: bool
    refused: str | None

    @property
    def decided(self) -> str | None:
        """A sentence on the entries that the recovery commits although they were not known to be
        committed; None if there are none."""
        if not self.registered:
            return None
        return (
            f"{self.registered} entries were accepted and are not known to be committed; they are "
            "kept, because they may have been acknowledged"
        )

    @property
    def silent(self) -> tuple[str, ...]:
        """The ids of the missing citizens that may come back."""
        return tuple(citizen.id for citizen in self.missing if citizen.how == SILENT)


def of_latest_island(survivors: Survivors) -> dict[str, Holdings]:
    """The survivors of the latest island. Earlier recoveries may have left citizens of others."""
    members = {
        id: holdings for id, holdings in survivors.items() if holdings.government is not None
    }
    members = {id: holdings for id, holdings in members.items() if not holdings.restoring}
    if not members:
        return {}
    last = max(recovery_count(holdings.identity.republic) for holdings in members.values())
    return {
        id: holdings
        for id, holdings in members.items()
        if recovery_count(holdings.identity.republic) == last
    }


def most_advanced(survivors: Survivors) -> str | None:
    """The id of the citizen with the most advanced state; None if none has a state."""

    def rank(id: str) -> tuple[Position, bool, str]:
        return survivors[id].applied, not survivors[id].altered, id

    stateful = [id for id, holdings in survivors.items() if holdings.has_state]
    return max(stateful, key=rank, default=None)


def last_committed(survivors: Survivors) -> Position:
    """The position of the latest committed entry that a citizen knows."""
    return max(holdings.top for holdings in survivors.values())


def plan_recovery(
    name: str, survivors: Survivors, silent: Sequence[str], abandon_silent: bool
) -> Prospect:
    """The prospect for the island `name`.

    `survivors` is not empty, and all of them have the same cluster id.
    `silent` are the ids of the citizens that do not answer and are not known to be dead."""
    top = last_committed(survivors)
    government = max(
        (holdings.government for holdings in survivors.values() if holdings.government is not None),
        key=lambda government: government.position,
    )
    registers = [holdings.register for holdings in survivors.values()]
    governments = (government, *pending(registers, top))
    voters = tuple(
        id
        for id, holdings in survivors.items()
        if _votes(governments, id, holdings) and not holdings.retired
    )
    altered = any(holdings.altered for holdings in survivors.values())  # their states may differ
    lives = not altered and _can_elect(governments, survivors, voters)
    heir = most_advanced(survivors)
    accepted = inherited_entries(registers, top) if heir is not None else ()
    seated = (*government.parliament, *government.constituents)
    order = (*seated, *sorted(survivors.keys() - {*seated}))
    return Prospect(
        name=name,
        republic=next(iter(survivors.values())).identity.republic,
        government=government,
        survivors=tuple(_survivor(government, survivors[id]) for id in order if id in survivors),
        missing=_missing(governments, survivors, silent),
        heir=heir,
        goes_on_after=(accepted[-1].position if accepted else top) if heir is not None else None,
        registered=len(accepted),
        losses=_losses(governments, survivors),
        lives=lives,
        refused=_MAJORITY_ALIVE if lives else _refusal(() if abandon_silent else silent, heir),
    )


def _votes(governments: Sequence[Government], id: str, holdings: Holdings) -> bool:
    return any(government.lists(id, holdings.identity.cookie) for government in governments)


def _refusal(silent: Sequence[str], heir: str | None) -> str | None:
    # Even a few silent citizens may be the majority of a later government.
    if silent:
        return (
            f"these citizens do not answer, but are not known to be dead: {', '.join(silent)}. If "
            "they come back, less is lost, or nothing. Abandon them only if they never come back "
            "and no client can still reach them"
        )
    if heir is None:
        return "no survivor holds the state, so there is nothing to recover the island from"
    return None


def _can_elect(
    governments: Sequence[Government], survivors: Survivors, voters: Sequence[str]
) -> bool:
    """Whether the citizens in `voters` can elect a leader.

    They also can if the dead make a pending change of government impossible, and the new leader may
    cancel it. For that, all citizens that may have committed the change must be there."""
    if can_elect(governments, voters):
        return True
    current = governments[0]
    top = last_committed(survivors)
    registers = (
        holdings.register and uncommitted_part(holdings.register, top)
        for holdings in survivors.values()
    )
    highest = max((r for r in registers if r is not None), key=lambda r: r.ballot, default=None)
    if highest is None or not can_elect([current], voters):
        return False
    return possible_committers(current, highest) <= set(voters)


def _losses(governments: Sequence[Government], survivors: Survivors) -> tuple[str, ...]:
    losses = []
    current = governments[0]
    state = max(
        (holdings.applied for holdings in survivors.values() if holdings.has_state), default=None
    )
    top = last_committed(survivors)
    voters = [id for id, holdings in survivors.items() if _votes(governments, id, holdings)]
    if not holds_all_acknowledged(governments, voters):
        if any(id in current.majority for id in voters):
            losses.append(
                f"everything that a government after {current.position} has acknowledged, if there "
                "was one: the missing citizens could have elected it without the survivors"
            )
        else:
            losses.append(
                f"everything that was acknowledged after {top}: only the missing citizens had it, "
                "so its amount is unknown"
            )
    if any(holdings.retired for holdings in survivors.values()):
        losses.append(
            "everything that was acknowledged after an earlier recovery, whose island is lost, too"
        )
    if state is not None and state < top:
        losses.append(
            f"entries after {state}, if the logs of the survivors have a gap there: a survivor "
            "without the state has later ones"
        )
    heir = most_advanced(survivors)
    if heir is not None and survivors[heir].altered:
        losses.append(f"calls whose outcome has changed, first: {survivors[heir].altered}")
    return tuple(losses)


def _survivor(government: Government, holdings: Holdings) -> Survivor:
    return Survivor(
        id=holdings.identity.id,
        seat=seat(government, holdings.identity.id),
        pid=holdings.pid,
        node_id=holdings.node,
        committed=holdings.top,
        registered=None if holdings.register is None else holdings.register.entries[-1].position,
        applied=holdings.applied if holdings.has_state else None,
    )


def _missing(
    governments: Sequence[Government], survivors: Survivors, silent: Sequence[str]
) -> tuple[Missing, ...]:
    missing = {}
    for government in governments:
        for id in (*government.parliament, *government.constituents):
            if id not in survivors and id not in missing:
                node = str(government.citizens[id].properties.get("node", ""))
                how = SILENT if id in silent else DEAD
                missing[id] = Missing(id, seat(governments[0], id), node, how)
    for id in silent:
        missing.setdefault(id, Missing(id, "none", "", SILENT))
    return tuple(missing.values())


keep_names(__name__)
