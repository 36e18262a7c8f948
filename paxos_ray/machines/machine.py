"""The interface of a replicated object."""

from __future__ import annotations

from typing import Any, NamedTuple, Protocol

from paxos_ray.core.position import Position
from paxos_ray.machines.context import Context


class Machine(Protocol):
    """A deterministic state machine: equal calls in equal order lead to equal states and replies.

    It must not use a clock (the time is `context.stamp`), random numbers other than
    `context.random`, or the order of a set. Arguments, replies and snapshots are plain values
    (numbers, text, bytes, None; tuples, lists and dicts of them). A reply or snapshot must not
    change when the state does later.

    A machine may also have the methods of `Listener` and `Alarmed`, which are called in the order
    of the log, on all citizens alike.
    """

    def apply(self, method: str, arguments: tuple[Any, ...], context: Context) -> Any:
        """Change the state, and return the reply.

        An `Exception` raised here is the reply, too, on every citizen alike. It must leave the
        state unchanged: check first, then change. Its text must not contain anything that differs
        by process, such as an address in memory.
        """
        ...

    def query(self, method: str, arguments: tuple[Any, ...]) -> Any:
        """Answer without changing anything. Raises as `apply`."""
        ...

    def snapshot(self) -> Any:
        """A copy of the whole state, made quickly."""
        ...

    def restore(self, snapshot: Any) -> None:
        """Take the state of `snapshot`, or raise `InvalidSnapshot` and change nothing."""
        ...


class Change(NamedTuple):
    """A new government: its number and leader, and the citizens that were added, got the state, and
    were removed since the last one."""

    number: int
    leader: str
    arrived: tuple[str, ...]
    acclimated: tuple[str, ...]
    departed: tuple[str, ...]

    def news(self) -> list[tuple[str, tuple[Any, ...]]]:
        """The change as single events: each is the name of a hook, and the hook's arguments."""
        return [
            *(("depart", (id,)) for id in self.departed),
            *(("arrive", (id,)) for id in self.arrived),
            *(("acclimated", (id,)) for id in self.acclimated),
            ("government", (self.number, self.leader)),
        ]


class Listener(Protocol):
    """Hooks that a machine may have. They must not raise."""

    def session_ended(self, session: Position, context: Context) -> None:
        """A session has ended. Called before the entry whose stamp shows that is applied."""
        ...

    def governed(self, news: str, told: tuple[Any, ...], context: Context) -> None:
        """There is a new government. `news` is the name of a hook and `told` its arguments: one of
        the events in `Change.news`."""
        ...


class Alarmed(Protocol):
    """A machine with work that is due at certain log times. These methods must not raise."""

    def due(self) -> int | None:
        """The stamp (ms of log time) at which the next work is due, or None.

        Only calls of this machine may change it.
        """
        ...

    def tick(self, context: Context) -> None:
        """Do the work that is due. Called before an entry whose stamp is `due()` or later, until
        nothing is due."""
        ...
