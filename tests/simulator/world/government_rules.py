"""Checks that the change from one government to the next is valid.

This module shares no code with the core's functions for building governments, so a mistake goes
unnoticed only if it is made twice.
"""

from collections.abc import Iterator

from paxos_ray.core.government import Government

CHANGES = {
    (): "acclimate",
    ("none to constituents",): "arrive",
    ("constituents to none",): "depart",
    ("minority to none",): "depart",
    ("constituents to minority", "minority to constituents"): "replace",
    ("majority to minority", "minority to majority"): "exchange",
    ("majority to constituents",): "contract",
    ("majority to minority", "minority to constituents"): "contract",
    ("constituents to majority", "constituents to minority"): "promote",
    ("constituents to majority", "majority to minority", "minority to constituents"): "hand over",
    ("constituents to minority", "constituents to minority", "minority to majority"): "promote",
}
"""The changes other than elections, keyed by how citizens move between seats.

Handing leadership to a voter produces a government that an election could also have produced, so it
counts as an election.
"""


class InvalidChange(Exception):
    """No valid change leads from one government to the other."""


def change_between(before: Government, after: Government, size: int, floor: int) -> str:
    """Return the name of the change between two governments, or raise `InvalidChange`.

    `size` and `floor` are the maximum and minimum number of parliament seats.
    """
    if after.number <= before.number:
        raise InvalidChange(f"number {after.number} does not exceed {before.number}")
    if len(after.majority) != after.quorum:
        raise InvalidChange(f"{after.majority} is not a minimal strict majority")
    for id, citizen in before.citizens.items():
        other = after.citizens.get(id, citizen)
        if other != citizen or after.arrived.get(id, before.arrived[id]) != before.arrived[id]:
            raise InvalidChange(f"{citizen} of {before.position} has become {other}")
    change = CHANGES.get(tuple(sorted(_moves(before, after))))
    staying = _common(before.majority, after.majority)
    first = int(change == "hand over")  # otherwise no other citizen may lead
    in_order = after.majority[first : first + len(staying)] == staying
    is_next = after.number == before.number + 1
    if (
        set(before.parliament) == set(after.parliament)
        and before.constituents == after.constituents
        and before.acclimated == after.acclimated
        and not (change == "exchange" and is_next and in_order)
    ):
        return "election"
    if change is None:
        raise InvalidChange("the governments differ by several changes, or by none")
    seats, grown = len(before.parliament), len(after.parliament) - len(before.parliament)
    had_state = _common(before.acclimated, tuple(after.citizens))
    got_state = [id for id in after.acclimated if id not in had_state]
    arrivals = [id for id in after.citizens if id not in before.citizens]
    rules = {
        "it has the next number": is_next,
        "the majority keeps its order": in_order,
        "all others keep their order": all(
            _common(old, new) == _common(new, old)
            for old, new in (
                (before.minority, after.minority),
                (before.constituents, after.constituents),
            )
        ),
        "only the last of the majority leaves it": (
            change != "contract" or staying == before.majority[:-1]
        ),
        "new members of the parliament have the state": all(
            id in before.acclimated or id in before.parliament for id in after.parliament
        ),
        "the parliament does not exceed its size": grown <= 0 or seats + grown <= size,
        "the parliament does not go below its floor": grown >= 0 or seats > floor,
        "an even parliament contracts before a member leaves": (
            grown >= 0 or (seats % 2 == 0) == (change == "contract")
        ),
        "nobody else gets or loses the state": (
            after.acclimated == (*had_state, *got_state)
            and (len(got_state) == 1 if change == "acclimate" else got_state in ([], arrivals))
        ),
        "newcomers arrive at this position": all(
            after.arrived[id] == after.position for id in arrivals
        ),
    }
    broken = [rule for rule, holds in rules.items() if not holds]
    if broken:
        raise InvalidChange(f"{change} against the rule that {', and that '.join(broken)}")
    return change


def _moves(before: Government, after: Government) -> Iterator[str]:
    for id in {**before.citizens, **after.citizens}:
        old, new = _seat(before, id), _seat(after, id)
        if old != new:
            yield f"{old} to {new}"


def _seat(government: Government, id: str) -> str:
    seats = ("majority", "minority", "constituents")
    return next((seat for seat in seats if id in getattr(government, seat)), "none")


def _common(ids: tuple[str, ...], others: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(id for id in ids if id in others)
