"""The role of a retired citizen, and the rules for recovering an island from its survivors.

If most of the voters are lost for ever, nobody can be elected, and the protocol cannot continue. An
operator can then found the island anew from the survivors' logs. First the survivors retire, so
that their logs cannot change any more. Then the functions here compute which entries the new island
takes over. This is outside the protocol: acknowledged entries may be lost.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence

from paxos_ray.core.government import Government
from paxos_ray.core.log import Entry, governments_in
from paxos_ray.core.messages import Register
from paxos_ray.core.position import Position
from paxos_ray.core.state import Role, uncommitted_part

EPOCH = 1_000_000
"""An island that is founded anew begins with the next government number that is a multiple of this.
That is above all numbers that the lost citizens can have reached unseen. Otherwise a position, and
a session that is named after one, could have two meanings."""


class Retired(Role):
    """Sends nothing. `receive` denies every request."""

    name = "retired"


def inherited_entries(registers: Iterable[Register | None], top: Position) -> tuple[Entry, ...]:
    """The accepted entries beyond the committed `top` that have the highest ballot. A candidate
    would continue with them if these citizens had promised. Empty if none follow `top`."""
    held = [uncommitted_part(register, top) for register in registers if register is not None]
    following = [register for register in held if register is not None]
    return max(following, key=lambda register: register.ballot).entries if following else ()


def pending(registers: Iterable[Register | None], top: Position) -> tuple[Government, ...]:
    """All governments beyond `top` that any citizen has accepted, at any ballot."""
    governments: list[Government] = []
    for register in registers:
        for government in () if register is None else governments_in(register.entries):
            if government.position > top and government not in governments:
                governments.append(government)
    return tuple(sorted(governments, key=lambda government: government.position))


def can_elect(governments: Iterable[Government], survivors: Container[str]) -> bool:
    """Whether the `survivors` are a strict majority of the voters of each government. Then
    they can elect a leader, and nothing is lost."""
    return all(government.covered_by(survivors) for government in governments)


def holds_all_acknowledged(governments: Sequence[Government], survivors: Container[str]) -> bool:
    """Whether the `survivors` hold every acknowledged entry.

    That is so if the others are at most half of the voters of each government: then they cannot
    have written anything, or elected anybody, without a survivor.
    """
    return all(
        2 * sum(id not in survivors for id in government.parliament) <= len(government.parliament)
        for government in governments
    )


def next_epoch(numbers: Iterable[int]) -> int:
    """The number of the first government of an island that is founded anew; `numbers` are all known
    numbers of ballots and governments."""
    return (max(numbers, default=0) // EPOCH + 1) * EPOCH


def begins_epoch(position: Position) -> bool:
    """Whether this is the first entry of an island that was founded anew."""
    return position.entry == 0 and position.government % EPOCH == 0
