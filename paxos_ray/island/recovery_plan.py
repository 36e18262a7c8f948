"""Plans the recovery of an island: from what its survivors hold, computes whether it can and may be
recovered, and what may be lost. `recovery` asks the survivors, and carries out the plan.
"""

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

Statements = Mapping[str, Holdings]
"""What each survivor holds, by its id."""

_LIVES = (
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
    - `losses`: what may be lost; empty if nothing that was acknowledged is.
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
        """Which entries the recovery commits that were not known to be committed; None if there are
        none."""
        if not self.registered:
            return None
        return (
            f"{self.registered} entries were accepted and are not known to be committed; they are "
            "kept, because they may have been acknowledged"
        )

    @property
    def silent(self) -> tuple[str, ...]:
        """The ids of the missing citizens that may come back."""
        return tuple(each.id for each in self.missing if each.how == SILENT)


def newest(statements: Statements) -> dict[str, Holdings]:
    """What the citizens of the latest island hold: earlier recoveries may have left others."""
    there = {id: said for id, said in statements.items() if said.government is not None}
    there = {id: said for id, said in there.items() if not said.restoring}
    if not there:
        return {}
    last = max(recovery_count(said.identity.republic) for said in there.values())
    return {id: s for id, s in there.items() if recovery_count(s.identity.republic) == last}


def best(statements: Statements) -> str | None:
    """The id of the citizen with the most advanced state; None if none has a state."""

    def rank(id: str) -> tuple[Position, bool, str]:
        return statements[id].applied, not statements[id].altered, id

    able = [id for id, said in statements.items() if said.has_state]
    return max(able, key=rank, default=None)


def last_committed(statements: Statements) -> Position:
    """The position of the latest committed entry that a citizen knows."""
    return max(said.top for said in statements.values())


def consider(
    name: str, statements: Statements, silent: Sequence[str], abandon_silent: bool
) -> Prospect:
    """The prospect for the island `name`.

    `statements` is what each survivor holds, by id. It is not empty, and all are of one cluster id.
    `silent` are the ids of the citizens that do not answer and are not known to be dead."""
    top = last_committed(statements)
    government = max(
        (said.government for said in statements.values() if said.government is not None),
        key=lambda government: government.position,
    )
    registers = [said.register for said in statements.values()]
    governments = (government, *pending(registers, top))
    there = tuple(
        id for id, s in statements.items() if _votes(governments, id, s) and not s.retired
    )
    altered = any(said.altered for said in statements.values())  # their states may differ
    lives = not altered and _can_elect(governments, statements, there)
    heir = best(statements)
    accepted = inherited_entries(registers, top) if heir is not None else ()
    seated = (*government.parliament, *government.constituents)
    order = (*seated, *sorted(statements.keys() - {*seated}))
    return Prospect(
        name=name,
        republic=next(iter(statements.values())).identity.republic,
        government=government,
        survivors=tuple(_survivor(government, statements[id]) for id in order if id in statements),
        missing=_missing(governments, statements, silent),
        heir=heir,
        goes_on_after=(accepted[-1].position if accepted else top) if heir is not None else None,
        registered=len(accepted),
        losses=_losses(governments, statements),
        lives=lives,
        refused=_LIVES if lives else _refusal(() if abandon_silent else silent, heir),
    )


def _votes(governments: Sequence[Government], id: str, said: Holdings) -> bool:
    return any(government.lists(id, said.identity.cookie) for government in governments)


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
    governments: Sequence[Government], statements: Statements, there: Sequence[str]
) -> bool:
    """Whether the citizens in `there` can elect a leader.

    They also can if the dead make a pending change of government impossible, and the new leader may
    cancel it. For that, all citizens that may have committed the change must be there."""
    if can_elect(governments, there):
        return True
    ruling = governments[0]
    top = last_committed(statements)
    found = (said.register and uncommitted_part(said.register, top) for said in statements.values())
    highest = max((r for r in found if r is not None), key=lambda r: r.ballot, default=None)
    if highest is None or not can_elect([ruling], there):
        return False
    return possible_committers(ruling, highest) <= set(there)


def _losses(governments: Sequence[Government], statements: Statements) -> tuple[str, ...]:
    losses = []
    ruling = governments[0]
    state = max((s.applied for s in statements.values() if s.has_state), default=None)
    top = last_committed(statements)
    there = [id for id, said in statements.items() if _votes(governments, id, said)]
    if not holds_all_acknowledged(governments, there):
        if any(id in ruling.majority for id in there):
            losses.append(
                f"everything that a government after {ruling.position} has acknowledged, if there "
                "was one: the missing citizens could have elected it without the survivors"
            )
        else:
            losses.append(
                f"everything that was acknowledged after {top}: only the missing citizens had it, "
                "so its amount is unknown"
            )
    if any(said.retired for said in statements.values()):
        losses.append(
            "everything that was acknowledged after an earlier recovery, whose island is lost, too"
        )
    if state is not None and state < top:
        losses.append(
            f"entries after {state}, if the logs of the survivors have a gap there: a survivor "
            "without the state has later ones"
        )
    heir = best(statements)
    if heir is not None and statements[heir].altered:
        losses.append(f"calls whose outcome has changed, first: {statements[heir].altered}")
    return tuple(losses)


def _survivor(government: Government, said: Holdings) -> Survivor:
    return Survivor(
        id=said.identity.id,
        seat=seat(government, said.identity.id),
        pid=said.pid,
        node_id=said.node,
        committed=said.top,
        registered=None if said.register is None else said.register.entries[-1].position,
        applied=said.applied if said.has_state else None,
    )


def _missing(
    governments: Sequence[Government], statements: Statements, silent: Sequence[str]
) -> tuple[Missing, ...]:
    missing = {}
    for government in governments:
        for id in (*government.parliament, *government.constituents):
            if id not in statements and id not in missing:
                node = str(government.citizens[id].properties.get("node", ""))
                how = SILENT if id in silent else DEAD
                missing[id] = Missing(id, seat(governments[0], id), node, how)
    for id in silent:
        missing.setdefault(id, Missing(id, "none", "", SILENT))
    return tuple(missing.values())


keep_names(__name__)
