"""The common part of the models of objects.

The models implement each standard object a second time, as simply as possible and without using
`machines`, so that a mistake there shows as a difference. Their states are tuples. The models have
three uses: beside a machine in random tests, to replay a log, and to search for a valid order of
clients' calls.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any, NamedTuple

from paxos_ray.simulation.histories.history import Effect

Session = tuple[int, int]
"""The name of a session."""


class CallContext(NamedTuple):
    """The first argument of each step: the session, and the stamp (ms of log time).

    If the stamp is unknown, it is None; then nothing ends by itself, and the ends of leases are
    separate steps. `place` is where the call is in the log, which only users' classes can know: the
    entry's position, and the operation's index in it.
    """

    session: Session
    stamp: int | None
    place: tuple[str, int] = ("", 0)


class Refusal(NamedTuple):
    """The result of a call that has raised `error`. It has changed nothing."""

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
    """A `Model` whose steps have a `CallContext` as their first argument.

    Two methods are not called by clients: `session_ended`, for the session of the `CallContext`;
    and `over`, with a tuple of the keys from `due` that end at the same time.
    """

    kind: str
    initial: Any

    @abstractmethod
    def step(self, state: Any, method: str, arguments: tuple[Any, ...]) -> tuple[Any, Any]:
        """The state after a call, and its result."""

    def due(self, state: Any) -> list[tuple[int, Any]]:
        """The leases and times to live that end by themselves: pairs of a stamp and a number or
        key, in order. Most objects have none."""
        return []

    def effect(self, method: str, arguments: tuple[Any, ...], outcome: Any) -> Effect:
        """See `Model.effect`: queries and refused calls change nothing."""
        return Effect(method not in READS[self.kind] and not isinstance(outcome, Refusal))


def expired_keys(model: ObjectModel, state: Any, stamp: int) -> tuple[Any, ...]:
    """The keys from `due` that have ended at that stamp."""
    return tuple(key for due, key in model.due(state) if due <= stamp)


def stamp_after(stamp: int | None, span_ms: int | None) -> int | None:
    """The stamp at the end of a span that begins now; None if it has no end, or the stamp is
    unknown."""
    return None if stamp is None or span_ms is None else stamp + span_ms


def with_defaults(supplied: list[Any], *defaults: Any) -> list[Any]:
    """The arguments of a call, with defaults for the missing ones."""
    return [*supplied, *defaults[len(supplied) :]]
