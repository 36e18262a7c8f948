"""Shared code for the object models.

The models reimplement each standard object as simply as possible, without using `machines`, so that
a bug there shows up as a difference. Their states are tuples. The models are used to check a
machine in randomized tests, to replay a log, and to search for a valid order of client calls.
"""

from abc import ABC, abstractmethod
from typing import Any, NamedTuple

from paxos_ray.simulation.histories.history import Effect

Session = tuple[int, int]
"""The name of a session."""


class CallContext(NamedTuple):
    """The first argument of each step.

    Attributes:
        stamp: The log time in milliseconds, or None if it is unknown. In that case, nothing expires
            automatically, and lease expirations are separate steps.
        place: The call's location in the log: the entry's position and the operation's index within
            it. Only user-defined classes can observe it.
    """

    session: Session
    stamp: int | None
    place: tuple[str, int] = ("", 0)


class Refusal(NamedTuple):
    """The result of a call that raised `error` and changed nothing."""

    error: str


NOT_HELD = Refusal("NotHeld")
UNKNOWN_OBJECT = Refusal("UnknownObject")
INVALID = Refusal("InvalidArguments")
CONFIGURED_OTHERWISE = Refusal("ConfiguredOtherwise")


READS: dict[str, frozenset[str]] = {
    "bank": frozenset(("accounts", "held")),
    "map": frozenset(("get", "entry", "contains", "range", "prefix", "count", "revision")),
    "list": frozenset(("get", "items", "size")),
    "lock": frozenset(("holder", "holders", "waiters", "state")),
    "semaphore": frozenset(("limit", "available", "holders", "waiters", "state")),
    "election": frozenset(("leader", "candidates", "state")),
    "barrier": frozenset(("held", "opened", "parties", "waiting", "inside", "state")),
    "queue": frozenset(
        (
            *("limit", "size", "ready", "taken", "peek", "item", "deliveries", "waiters"),
            *("state", "dead", "outcome"),
        )
    ),
    "sequence": frozenset(("next",)),
    "set": frozenset(("contains", "members", "page", "size")),
}
"""The queries of each kind."""


class ObjectModel(ABC):
    """A `Model` whose steps take a `CallContext` as their first argument.

    Two methods are never called by clients. `session_ended` ends the context's session, and `over`
    takes a tuple of the keys from `due` that expire at the same time.
    """

    kind: str
    initial: Any

    @abstractmethod
    def step(self, state: Any, method: str, arguments: tuple[Any, ...]) -> tuple[Any, Any]:
        """Return the state after a call, and the call's result."""

    def due(self, state: Any) -> list[tuple[int, Any]]:
        """Return the expiring leases and TTLs as sorted (stamp, number or key) pairs.

        Most objects have none.
        """
        return []

    def effect(self, method: str, arguments: tuple[Any, ...], outcome: Any) -> Effect:
        """See `Model.effect`. Queries and rejected calls change nothing."""
        return Effect(method not in READS[self.kind] and not isinstance(outcome, Refusal))


def expired_keys(model: ObjectModel, state: Any, stamp: int) -> tuple[Any, ...]:
    """Return the keys from `due` that have expired by `stamp`."""
    return tuple(key for due, key in model.due(state) if due <= stamp)


def stamp_after(stamp: int | None, span_ms: int | None) -> int | None:
    """Return `stamp + span_ms`, or None for an unknown stamp or an unlimited span."""
    return None if stamp is None or span_ms is None else stamp + span_ms


def with_defaults(supplied: list[Any], *defaults: Any) -> list[Any]:
    """Return a call's arguments, filling in defaults for any that are missing."""
    return [*supplied, *defaults[len(supplied) :]]
