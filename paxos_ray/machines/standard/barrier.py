"""The replicated barrier: a meeting point for a number of parties, and a gate."""

from __future__ import annotations

from typing import Any, NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import ConfiguredOtherwise, NotHeld
from paxos_ray.machines.standard.base import BySession, Standard, natural, session_of
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.values.argument_kinds import FLAG, NATURAL, PLAIN, POSITIVE, maybe
from paxos_ray.machines.values.limits import is_plain
from paxos_ray.machines.values.reprs import describe_number

CANCELLED, OPENED, WAITING, INSIDE, PASSED = "cancelled", "opened", "waiting", "inside", "passed"


class Party(NamedTuple):
    """An arrival: the session, the number of the gathering, and whether the party stays inside."""

    session: tuple[int, ...]
    gathering: int
    stays: bool
    label: Any


class Barrier(Standard):
    """A barrier opens when a given number of parties have arrived. That is a *gathering*;
    gatherings are numbered from 1, and the next begins when one opens. A party with `stays` is
    inside from then on until it leaves (a double barrier: enter together, leave together). When its
    session ends, a party that waits no longer counts as arrived, and one that is inside leaves.

    There is also a gate, which `hold` closes and `lift` opens. It stays closed when the process
    that closed it dies.

    Events, with the gathering's number as key: `("opened", gathering)`; `("emptied", gathering)`
    when the last party that stayed has left; `("cancelled", ticket)` and `("ended", ticket)` when a
    party stops waiting. With the key `"gate"`: `("held",)`, `("lifted",)`.
    """

    __slots__ = (
        "_counts",
        "_held",
        "_inside",
        "_last",
        "_opened",
        "_owned",
        "_parties",
        "_waiting",
    )

    kind = "barrier"

    def __init__(self) -> None:
        self._opened = 0  # gatherings that have opened
        # how many parties the present gathering needs; 0 before the first arrives
        self._parties = 0
        self._last = 0  # the highest ticket
        self._waiting: dict[int, Party] = {}  # ticket -> party, at the present gathering
        self._inside: dict[int, Party] = {}  # ticket -> party, at earlier gatherings
        self._counts: dict[int, int] = {}  # gathering -> how many are inside
        self._owned = BySession()
        self._held = False

    @change(parties=POSITIVE, stays=FLAG, label=PLAIN)
    def arrive(
        self, context: Context, parties: int, stays: bool = False, label: Any = None
    ) -> tuple[bool, int, int]:
        """Arrive at the present gathering, which needs `parties` parties. Returns whether that
        opened it, the ticket, and the gathering's number. Raises `ConfiguredOtherwise` if the
        parties that wait have named another number."""
        if self._waiting and parties != self._parties:
            raise ConfiguredOtherwise(
                f"the barrier waits for {describe_number(self._parties)} parties, "
                f"not {describe_number(parties)}"
            )
        self._parties = parties
        self._last = ticket = self._last + 1
        gathering = self._opened + 1
        session = tuple(context.session)
        self._waiting[ticket] = Party(session, gathering, stays, label)
        self._owned.add(session, ticket)
        opens = len(self._waiting) == parties
        if opens:
            self._open(context)
        return opens, ticket, gathering

    @change(ticket=NATURAL)
    def cancel(self, context: Context, ticket: int) -> str:
        """Stop waiting. Returns `"cancelled"`, or `"opened"` if the gathering opened before; a
        party that stays is then inside. Raises `NotHeld` for a ticket of another session, and for
        one that was never issued."""
        if not 0 < ticket <= self._last:
            raise NotHeld(f"there was never a ticket {describe_number(ticket)}")
        party = self._waiting.get(ticket) or self._inside.get(ticket)
        if party is not None and party.session != context.session:
            raise NotHeld(f"ticket {ticket} belongs to another session")
        if party is None or ticket in self._inside:
            return OPENED
        self._stop_waiting(context, ticket, CANCELLED)
        return CANCELLED

    @change(ticket=NATURAL)
    def leave(self, context: Context, ticket: int) -> tuple[bool, int]:
        """Leave after staying. Returns whether all have left now, and the gathering's number.
        Raises `NotHeld` if no party of this session is inside with this ticket."""
        party = self._inside.get(ticket)
        if party is None:
            raise NotHeld(f"no party is inside with ticket {describe_number(ticket)}")
        if party.session != context.session:
            raise NotHeld(f"ticket {ticket} belongs to another session")
        return self._leave(context, ticket), party.gathering

    @change()
    def hold(self, context: Context) -> bool:
        """Close the gate. Returns False if it was closed."""
        if self._held:
            return False
        self._held = True
        context.publish(("held",), "gate")
        return True

    @change()
    def lift(self, context: Context) -> bool:
        """Open the gate. Returns False if it was open."""
        if not self._held:
            return False
        self._held = False
        context.publish(("lifted",), "gate")
        return True

    @query()
    def held(self) -> bool:
        """Whether the gate is closed."""
        return self._held

    @query()
    def opened(self) -> int:
        """The number of gatherings that have opened. To wait for gathering n is to wait until this
        is n or more."""
        return self._opened

    @query()
    def parties(self) -> int:
        """The number of parties that the present gathering needs; 0 before the first arrives."""
        return self._parties

    @query()
    def waiting(self) -> list[tuple[int, Any, tuple[int, ...]]]:
        """`(ticket, label, session)` of the parties that wait at the present gathering, in
        order."""
        return _parties_of(self._waiting, self._opened + 1)

    @query(gathering=maybe(POSITIVE))
    def inside(self, gathering: int | None = None) -> list[tuple[int, Any, tuple[int, ...]]]:
        """`(ticket, label, session)` of the parties of `gathering` that are inside; by default, of
        the last gathering that opened."""
        gathering = self._opened if gathering is None else gathering
        return _parties_of(self._inside, gathering)

    @query(ticket=NATURAL)
    def state(self, ticket: int) -> str:
        """`"waiting"`, `"inside"` or `"passed"`. Passed means that the gathering opened and the
        party left, that it cancelled, or that its session ended."""
        if ticket in self._waiting:
            return WAITING
        return INSIDE if ticket in self._inside else PASSED

    def session_ended(self, session: Position, context: Context) -> bool:
        """Remove the session's parties; see `Standard.owned`."""
        for ticket in self._owned.ending(session, context):
            if ticket in self._inside:
                self._leave(context, ticket)
            else:
                self._stop_waiting(context, ticket, "ended")
        return session in self._owned

    def snapshot(self) -> Any:
        """Openings, parties, the last ticket, the gate, and the parties present."""
        present = {ticket: tuple(party) for ticket, party in self._waiting.items()}
        present.update((ticket, tuple(party)) for ticket, party in self._inside.items())
        return self._opened, self._parties, self._last, self._held, present

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        opened, parties, last, held, present = snapshot
        self._opened, self._parties, self._last = map(natural, (opened, parties, last))
        assert type(held) is bool
        self._held = held
        for ticket, (session, gathering, stays, label) in sorted(present.items()):
            party = Party(session_of(session), natural(gathering), stays, label)
            assert natural(ticket) <= self._last and type(stays) is bool and is_plain(label)
            self._owned.add(party.session, ticket)
            if gathering <= self._opened:
                assert stays
                self._inside[ticket] = party
                self._counts[gathering] = self._counts.get(gathering, 0) + 1
            else:
                assert gathering == self._opened + 1
                self._waiting[ticket] = party
        assert len(self._waiting) < self._parties or not (self._waiting or self._parties)

    def _open(self, context: Context) -> None:
        self._opened = gathering = self._opened + 1
        waiting, self._waiting, self._parties = self._waiting, {}, 0
        for ticket, party in waiting.items():
            if party.stays:
                self._inside[ticket] = party
                self._counts[gathering] = self._counts.get(gathering, 0) + 1
            else:
                self._owned.remove(party.session, ticket)
        context.publish((OPENED, gathering), gathering)

    def _stop_waiting(self, context: Context, ticket: int, why: str) -> None:
        party = self._waiting.pop(ticket)
        self._owned.remove(party.session, ticket)
        if not self._waiting:
            self._parties = 0
        context.publish((why, ticket), party.gathering)

    def _leave(self, context: Context, ticket: int) -> bool:
        """Remove a party from inside. Returns whether it was the last of its gathering."""
        party = self._inside.pop(ticket)
        self._owned.remove(party.session, ticket)
        self._counts[party.gathering] -= 1
        if self._counts[party.gathering]:
            return False
        del self._counts[party.gathering]
        context.publish(("emptied", party.gathering), party.gathering)
        return True


def _parties_of(
    parties: dict[int, Party], gathering: int
) -> list[tuple[int, Any, tuple[int, ...]]]:
    return [
        (ticket, party.label, party.session)
        for ticket, party in sorted(parties.items())
        if party.gathering == gathering
    ]
