"""The role of a citizen that takes no part any more, and what the survivors of an island still
hold.

If most of the voters are lost for ever, nobody can be elected, and the protocol cannot continue. An
operator can then found the island anew from what the survivors hold. First the survivors retire, so
that what they hold cannot change any more. Then the functions here compute what the new island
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
    """The accepted entries beyond the committed `top` that have the highest ballot: what a
    candidate would continue with if these citizens had promised. Empty if none follow `top`."""
    held = [uncommitted_part(register, top) for register in registers if register is not None]
    following = [each for each in held if each is not None]
    return max(following, key=lambda each: each.ballot).entries if following else ()


def pending(registers: Iterable[Register | None], top: Position) -> tuple[Government, ...]:
    """All governments beyond `top` that somebody has accepted, at any ballot."""
    found: list[Government] = []
    for register in registers:
        for government in () if register is None else governments_in(register.entries):
            if government.position > top and government not in found:
                found.append(government)
    return tuple(sorted(found, key=lambda government: government.position))


def can_elect(governments: Iterable[Government], there: Container[str]) -> bool:
    """Whether the citizens in `there` are a strict majority of the voters of each government. Then
    they can elect a leader, and nothing is lost."""
    return all(government.covered_by(there) for government in governments)


def holds_all_acknowledged(governments: Sequence[Government], there: Container[str]) -> bool:
    """Whether the citizens in `there` hold every acknowledged entry.

    That is so if the others are at most half of the voters of each government: then they cannot
    have written anything, or elected anybody, without one of those in `there`.
    """
    return all(
        2 * sum(id not in there for id in government.parliament) <= len(government.parliament)
        for government in governments
    )


def next_epoch(numbers: Iterable[int]) -> int:
    """The number of the first government of an island that is founded anew; `numbers` are all that
    were seen."""
    return (max(numbers, default=0) // EPOCH + 1) * EPOCH
