"""Object invariants that are checked directly against the applied calls, without models.

1. Numbers and IDs are unique. A sequence's ranges do not overlap.
2. Lock and election tokens increase in log order. Between two grants, the first is released, or its
   session or lease ends.
3. A queue item is redelivered only after the previous delivery has ended in one of those ways, and
   never after it is acknowledged. Every enqueued item is acknowledged, removed or still present.
4. The bank's total amount of money is constant.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

from paxos_ray.core.position import Position
from tests.simulator.workloads.bank import ACCOUNTS, EACH
from tests.simulator.workloads.models import BANK, Refusal
from tests.support.object_histories import AppliedCall, Replay

DONE = ("acknowledge", "answer")
RELEASING = ("release", "resign", "revoke", *DONE, "retry", "bury", "untake")
GRANTING = ("acquire", "campaign", "take", "claim", "arrive")

Grant = tuple[Position, int, Position]
"""A grant's position, number and session."""

End = tuple[Position, Any, Position | None]
"""The position at which a numbered grant, or everything that a session held, ended."""


def broken(
    name: str, calls: Sequence[AppliedCall], replay: Replay, items: frozenset[int]
) -> list[str]:
    """Return one sentence for each invariant that the object violates.

    `calls` holds the applied calls in log order. `items` holds the IDs of the items still in the
    queue, including dead items.
    """
    kind = replay.kinds[name]
    succeeded = [c for c in calls if c.acknowledged and not isinstance(c.result, Refusal)]
    found = _once(kind, succeeded)
    ends = _endings(name, calls, replay)
    if kind in ("lock", "election"):
        granted = [_grant(c) for c in succeeded if c.call[1] in GRANTING and c.result[0]]
        found += _in_turn(granted, ends)
        numbers = [number for _, number, _ in granted]
        if numbers != sorted(numbers):
            found.append(f"tokens were granted as {numbers}")
    if kind == BANK:
        found += _conserved(replay)
    if kind == "queue":
        found += _items(calls, succeeded, ends, items)
    return found


def _conserved(replay: Replay) -> list[str]:
    accounts, held = replay.query(BANK, "accounts"), replay.query(BANK, "held")
    if isinstance(accounts, Refusal):  # the bank is not deployed
        return []
    money = sum(left for _, left in accounts) + sum(amount for _, _, amount, _ in held)
    right = len(ACCOUNTS) * EACH
    if money == right and all(left >= 0 for _, left in accounts):
        return []
    return [f"there is {money} of {right}: {accounts}, and {held} is held"]


def _once(kind: str, succeeded: Sequence[AppliedCall]) -> list[str]:
    numbers: list[Any] = []
    for call in succeeded:
        _, method, arguments = call.call
        result = call.result
        if (method in GRANTING and result[1] is not None) or method == "earmark":
            numbers.append(result[1])
        elif method == "put" and kind == "queue":
            numbers.append(-result)  # items also have IDs
        elif method == "reserve":
            numbers += range(result, result + arguments[0])
    twice = sorted({number for number in numbers if numbers.count(number) > 1})
    return [f"{twice} are not unique"] if twice else []


def _endings(name: str, calls: Sequence[AppliedCall], replay: Replay) -> list[End]:
    ends: list[End] = [
        (call.position, call.call[2][0], None) for call in calls if call.call[1] in RELEASING
    ]
    for ending in replay.endings:
        if ending.object == name and ending.method == "session_ended":
            ends.append((ending.position, None, ending.session))
        elif ending.object == name:
            ends += [(ending.position, number, None) for number in ending.arguments[0]]
    return ends


def _in_turn(grants: Sequence[Grant], ends: Sequence[End]) -> list[str]:
    """Check that each grant ended before the next one."""
    found = []
    for (first, number, session), (second, other, _) in pairwise(grants):
        ended = any(
            first <= position <= second and (ended == number or of == session)
            for position, ended, of in ends
        )
        if not ended:
            found.append(f"{other} was granted at {second}, {number} at {first} had not ended")
    return found


def _items(
    calls: Sequence[AppliedCall],
    succeeded: Sequence[AppliedCall],
    ends: Sequence[End],
    items: frozenset[int],
) -> list[str]:
    found = []
    deliveries: dict[int, list[Grant]] = {}
    for call in succeeded:
        if call.call[1] in ("take", "claim") and call.result[0]:
            deliveries.setdefault(call.result[2][0], []).append(_grant(call))
    done: dict[int, Position] = {}
    perhaps = {c.call[2][0] for c in calls if c.call[1] in DONE and not c.acknowledged}
    for call in succeeded:
        if call.call[1] in DONE:
            done[call.call[2][0]] = call.position
    unseen = set(done) | perhaps
    for id, grants in deliveries.items():
        found += [f"item {id}: {why}" for why in _in_turn(grants, ends)]
        acknowledged = [done[number] for _, number, _ in grants if number in done]
        unseen -= {number for _, number, _ in grants}
        if acknowledged and any(position > acknowledged[0] for position, _, _ in grants):
            found.append(f"item {id} was delivered after it was acknowledged")
        if acknowledged and id in items:
            found.append(f"item {id} was acknowledged at {acknowledged[0]} and is there")
    removed = {
        call.call[2][0]
        for call in calls
        if call.call[1] == "remove" and (call.result == "removed" or not call.acknowledged)
    }
    gone = [
        call.result
        for call in succeeded
        if call.call[1] == "put"
        and call.result not in items | removed
        and not any(n in done or n in perhaps for _, n, _ in deliveries.get(call.result, []))
    ]
    # The client may not have learned of a delivery, if it had to wait.
    if len(gone) > len(unseen):
        found.append(f"items {gone} are gone, and only {len(unseen)} of them may have been done")
    return found


def _grant(call: AppliedCall) -> Grant:
    return call.position, call.result[1], call.session
