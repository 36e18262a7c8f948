"""The retired role, and the rules for recovering an island from its survivors.

If most of the voters are permanently lost, no leader can be elected and the protocol cannot make
progress. An operator can then refound the island from the survivors' logs. The survivors first
retire, which freezes their logs. The functions in this module then compute which entries the new
island inherits. Recovery is outside the protocol and can lose acknowledged entries.
"""

from collections.abc import Container, Iterable, Sequence

from paxos_ray.core.government import Government
from paxos_ray.core.log import Entry, governments_in
from paxos_ray.core.messages import Register
from paxos_ray.core.position import Position
from paxos_ray.core.state import Role, uncommitted_part

EPOCH = 1_000_000
"""A refounded island starts at the next government number that is a multiple of this value.

That skips past any number that the lost citizens could have reached without the survivors'
knowledge. Otherwise, a position or a session named after it could be ambiguous.
"""


class Retired(Role):
    """Sends nothing. `receive` denies every request."""

    name = "retired"


def inherited_entries(registers: Iterable[Register | None], top: Position) -> tuple[Entry, ...]:
    """Return the accepted entries past the committed `top` that have the highest ballot.

    These are the entries that a candidate would propose if these citizens were its electorate. The
    result is empty if no entries follow `top`.
    """
    held = [uncommitted_part(register, top) for register in registers if register is not None]
    following = [register for register in held if register is not None]
    return max(following, key=lambda register: register.ballot).entries if following else ()


def pending(registers: Iterable[Register | None], top: Position) -> tuple[Government, ...]:
    """Return all governments past `top` that any citizen has accepted, at any ballot."""
    governments: list[Government] = []
    for register in registers:
        for government in () if register is None else governments_in(register.entries):
            if government.position > top and government not in governments:
                governments.append(government)
    return tuple(sorted(governments, key=lambda government: government.position))


def can_elect(governments: Iterable[Government], survivors: Container[str]) -> bool:
    """Return whether the survivors include a strict majority of each government's voters.

    If so, they can elect a leader and nothing is lost.
    """
    return all(government.covered_by(survivors) for government in governments)


def holds_all_acknowledged(governments: Sequence[Government], survivors: Container[str]) -> bool:
    """Return whether the survivors are guaranteed to hold every acknowledged entry.

    They are if at most half of each government's voters were lost. The lost voters then could not
    have written an entry or elected a leader without a survivor.
    """
    return all(
        2 * sum(id not in survivors for id in government.parliament) <= len(government.parliament)
        for government in governments
    )


def next_epoch(numbers: Iterable[int]) -> int:
    """Return the number of a refounded island's first government.

    `numbers` contains all known ballot and government numbers.
    """
    return (max(numbers, default=0) // EPOCH + 1) * EPOCH


def begins_epoch(position: Position) -> bool:
    """Return whether this is the first entry of a refounded island."""
    return position.entry == 0 and position.government % EPOCH == 0
