"""The interface of a replicated object."""

from typing import Any, NamedTuple, Protocol

from paxos_ray.core.position import Position
from paxos_ray.machines.context import Context


class Machine(Protocol):
    """A deterministic state machine.

    The same calls in the same order produce the same state and replies. A machine must not depend
    on a clock (use `context.stamp`), on random numbers other than `context.random`, or on set
    order. Arguments, replies and snapshots are plain values: numbers, strings, bytes and None, and
    tuples, lists and dicts of them. Later state changes must not affect a reply or snapshot.

    A machine may also implement `Listener` and `Alarmed`, whose methods every citizen calls in log
    order.
    """

    def apply(self, method: str, arguments: tuple[Any, ...], context: Context) -> Any:
        """Modify the state and return the reply.

        An `Exception` raised here becomes the reply on every citizen. It must leave the state
        unchanged, so validate before modifying anything. Its message must not contain
        process-specific details, such as memory addresses.
        """

    def query(self, method: str, arguments: tuple[Any, ...]) -> Any:
        """Return a result without modifying the state. Errors work as in `apply`."""

    def snapshot(self) -> Any:
        """Return a copy of the entire state. Must be fast."""

    def restore(self, snapshot: Any) -> None:
        """Load the state from `snapshot`, or raise `InvalidSnapshot` and change nothing."""


class Change(NamedTuple):
    """A change of government.

    Contains the new number and leader, and the citizens that were added, received the state or were
    removed since the previous government.
    """

    number: int
    leader: str
    arrived: tuple[str, ...]
    acclimated: tuple[str, ...]
    departed: tuple[str, ...]

    def news(self) -> list[tuple[str, tuple[Any, ...]]]:
        """Split the change into events, each a hook name and the hook's arguments."""
        return [
            *(("depart", (id,)) for id in self.departed),
            *(("arrive", (id,)) for id in self.arrived),
            *(("acclimated", (id,)) for id in self.acclimated),
            ("government", (self.number, self.leader)),
        ]


class Listener(Protocol):
    """Optional machine hooks. They must not raise."""

    def session_ended(self, session: Position, context: Context) -> None:
        """Handle the end of a session, before applying the entry whose stamp ends it."""

    def governed(self, news: str, told: tuple[Any, ...], context: Context) -> None:
        """Handle one event from `Change.news` for a new government.

        `news` is the hook name, and `told` is its arguments.
        """


class Alarmed(Protocol):
    """A machine with work that is due at certain log times. These methods must not raise."""

    def due(self) -> int | None:
        """Return the stamp (ms of log time) at which work is next due, or None.

        The value may change only through calls to this machine.
        """

    def tick(self, context: Context) -> None:
        """Do the work that is due.

        Before applying an entry whose stamp is at least `due()`, the replica calls this until
        nothing is due.
        """
