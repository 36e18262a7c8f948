"""Plans an island's recovery from its survivors' holdings.

The plan states whether recovery is possible and allowed, and what data may be lost. The `recovery`
module surveys the survivors and executes the plan.
"""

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
"""Each survivor's holdings, keyed by ID."""

_MAJORITY_ALIVE = (
    "a majority of the parliament is alive and answers, so nothing is lost: wait until it has "
    "elected a leader and replaced the dead citizens"
)


@dataclass(frozen=True, slots=True)
class Survivor:
    """A citizen that is still responding.

    Attributes:
        id: The citizen's ID.
        seat: Its role in the government.
        pid: Its process ID.
        node_id: The ID of its Ray node.
        committed: The position of its last committed entry.
        registered: The position of the last entry it accepted after the committed ones, or None if
            there is none.
        applied: The position that its state reflects, or None if it has no state.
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
    """A citizen that is not responding.

    Attributes:
        id: The citizen's ID.
        seat: Its role in the government.
        node_id: The ID of its Ray node.
        how: `dead` if Ray knows that it has died. Otherwise `silent`, meaning that it may come
            back.
    """

    id: str
    seat: str
    node_id: str
    how: str


@dataclass(frozen=True, slots=True)
class Prospect:
    """What a recovery would do or has done.

    Attributes:
        name: The island's name.
        republic: The survivors' cluster ID.
        government: The latest government that any survivor knows to be committed.
        survivors: The citizens that responded.
        missing: The citizens that did not respond.
        heir: The survivor with the most advanced state, which the recovered island starts from.
        goes_on_after: The position of the last entry that the recovered island inherits.
        registered: How many entries at the end of the inherited log were accepted but are not known
            to be committed.
        losses: A description of each possible loss. Empty if no acknowledged write can be lost.
        lives: Whether a majority of the parliament is alive and responding.
        refused: Why the island cannot or must not be recovered, or None if it can.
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
        """A sentence about the in-doubt entries that the recovery commits.

        These entries were not known to be committed before. None if there are no such entries.
        """
        if not self.registered:
            return None
        return (
            f"{self.registered} entries were accepted and are not known to be committed; they are "
            "kept, because they may have been acknowledged"
        )

    @property
    def silent(self) -> tuple[str, ...]:
        """The IDs of the missing citizens that may come back."""
        return tuple(citizen.id for citizen in self.missing if citizen.how == SILENT)


def of_latest_island(survivors: Survivors) -> dict[str, Holdings]:
    """Return the latest island's survivors, excluding leftovers from earlier recoveries."""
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
    """Return the ID of the citizen with the most advanced state, or None if none has state."""

    def rank(id: str) -> tuple[Position, bool, str]:
        return survivors[id].applied, not survivors[id].altered, id

    stateful = [id for id, holdings in survivors.items() if holdings.has_state]
    return max(stateful, key=rank, default=None)


def last_committed(survivors: Survivors) -> Position:
    """Return the position of the latest committed entry known to any survivor."""
    return max(holdings.top for holdings in survivors.values())


def plan_recovery(
    name: str, survivors: Survivors, silent: Sequence[str], abandon_silent: bool
) -> Prospect:
    """Compute the prospect for the island `name`.

    `survivors` must be non-empty and share one cluster ID. `silent` lists the IDs of unresponsive
    citizens that are not known to be dead.
    """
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
    """Return whether the citizens in `voters` can elect a leader.

    They can even when dead citizens make a pending government change impossible, provided that the
    new leader may cancel the change. That requires every citizen that may have committed it to be
    present.
    """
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
