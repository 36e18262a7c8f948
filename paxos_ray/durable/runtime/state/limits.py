"""Limits on what a turn can store. A turn that exceeds one is rolled back."""

from bisect import bisect_left
from collections.abc import Callable, Iterable
from typing import Any, Final

from paxos_ray.durable.collections.table import ItemChanges
from paxos_ray.durable.data.values import MAX_STATE_BYTES
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_kinds import STARTS, TurnKind
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES, size_of
from paxos_ray.machines.actors.starts import is_start
from paxos_ray.machines.errors import TooLarge
from paxos_ray.machines.level import Feature

CHANGE_BYTES: Final = 8 << 20
"""The size limit for a turn's collection changes that must go in a single commit."""

_STATE_STEP_BYTES: Final = 256  # pickle sizes vary slightly, even for equal values

_ADVICE: Final = "Keep data that grows in a paxos_ray.DurableList or DurableDict"
_UPGRADE_ADVICE: Final = (
    "Arrays, tensors, gradients and large bytes stop counting once the island has reached feature "
    f"level {Feature.STATE_BUFFERS}, so finish its upgrade"
)


class StateLimit:
    """Enforces `state_bytes` for a class, and warns once as a state approaches it."""

    def __init__(self, code: ActorClass, state_bytes: int, warn: Callable[[str], None]) -> None:
        self._class = code
        self._state_bytes = state_bytes
        self._warn = warn
        self._has_warned = False

    def check(self, actor: Any, size: int, size_before: int) -> None:
        """Raise `TooLarge` if a state grew past the limit.

        If the limit was lowered, a state that already exceeds it may keep its size.
        """
        limit = self._state_bytes
        if 2 * size <= limit or size <= size_before:
            return
        name = self._class.name
        if size > limit:
            raise TooLarge(
                f"the call was undone: the state of this {name} would have {size:,} bytes, and the "
                f"limit is {limit:,} (see state_bytes of island.actors). "
                + self._advice(actor, size)
            )
        if not self._has_warned:
            self._has_warned = True
            self._warn(
                f"the state of a {name} has grown to {size:,} bytes, and each change stores all of "
                f"it. Above {limit:,} (state_bytes), calls raise TooLarge. "
                + self._advice(actor, size)
            )

    def _advice(self, actor: Any, size: int) -> str:
        name = self._class.largest_attribute(actor)
        advice = f"{_ADVICE}; the largest attribute is `self.{name}`" if name else _ADVICE
        advice += ". Load a value that never changes in a @paxos_ray.transient attribute"
        if max(size, self._state_bytes) < MAX_STATE_BYTES:
            advice += ". You can also raise state_bytes, up to 8 MiB"
        return advice if self._class.splitter.is_enabled else f"{advice}. {_UPGRADE_ADVICE}"


def bytes_in_place(changes: Iterable[ItemChanges]) -> int:
    """Return the size of the changes that cannot be sent ahead as drafts."""
    size = 0
    for each in changes:
        count = bisect_left(each.keys, each.unused_from)
        size += size_of(each.keys[:count], each.items[:count])
        size += sum(ITEM_BYTES + len(start) for start, _ in each.removed)
    return size


def too_many_changes(size: int) -> TooLarge:
    """Return the error for changes that exceed `CHANGE_BYTES`."""
    return TooLarge(
        f"the call was undone: it changes {size:,} bytes of collections, including {ITEM_BYTES} "
        f"per item, and the limit is {CHANGE_BYTES:,}. Spread the work over several turns, or "
        "assign a new collection. The limit does not apply to new collections or list appends, "
        "and from feature level 23, an item of 4 KiB or more counts only as a pointer"
    )


def grows(turn: Turn, outcome: Outcome) -> bool:
    """Return whether an outcome counts as growing the island's state.

    A message may send other messages, or else a backlog could not drain, and a run may finish.
    Starting a run does count, because runs are retained after they end.
    """
    actor = turn.actor
    if turn.kind is TurnKind.ACTIVATION:
        return False
    if not actor.state or turn.kind in STARTS:
        return True
    if any(is_start(sent.operation) for sent in outcome.messages):
        return True
    steps_before = len(actor.state) // _STATE_STEP_BYTES
    steps_after = len(outcome.state or actor.state) // _STATE_STEP_BYTES
    growth = _STATE_STEP_BYTES * (steps_after - steps_before)
    growth += sum(each.growth for each in outcome.items)
    if turn.kind is TurnKind.CALL:
        growth += sum(sent.size for sent in outcome.messages)
        growth += sum(len(each.payload) for each in outcome.timers if each.name not in actor.timers)
    return growth > 0
