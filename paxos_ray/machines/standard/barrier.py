"""The replicated barrier: a rendezvous for a number of parties, plus a gate."""

from dataclasses import replace
from typing import Any, Final, NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import ConfiguredOtherwise, NotHeld
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import BySession, Standard, natural, session_of
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.values.argument_kinds import FLAG, NATURAL, PLAIN, POSITIVE, maybe
from paxos_ray.machines.values.limits import is_plain
from paxos_ray.machines.values.reprs import describe_number

CANCELLED, OPENED, WAITING, INSIDE, PASSED = "cancelled", "opened", "waiting", "inside", "passed"

_ARRIVE: Final = replace(
    roles.REQUEST, lease=None, holds_if=lambda arguments: bool(arguments.get("stays"))
)


class Party(NamedTuple):
    """An arrived party: its session, its gathering number and whether it stays inside."""

    session: tuple[int, ...]
    gathering: int
    stays: bool
    label: Any


class Barrier(Standard):
    """A barrier opens when a given number of parties have arrived.

    Each such round is a *gathering*. Gatherings are numbered from 1, and a new one starts whenever
    the barrier opens. A party that arrived with `stays` then remains inside until it leaves, which
    makes a double barrier: the parties enter together and leave together. When its session ends, a
    waiting party no longer counts as having arrived, and a party that is inside leaves.

    The barrier also has a gate, which `hold` closes and `lift` opens. The gate stays closed even if
    the process that closed it dies.

    #### Events

    These events are keyed by the gathering's number:

    - `("opened", gathering)`
    - `("emptied", gathering)` when the last party inside leaves
    - `("cancelled", ticket)` or `("ended", ticket)` when a party stops waiting

    The events `("held",)` and `("lifted",)` have the key `"gate"`.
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
        self._opened = 0  # the number of gatherings that have opened
        # The number of parties that the current gathering needs, or 0 until the first one arrives.
        self._parties = 0
        self._last = 0  # the highest ticket
        self._waiting: dict[int, Party] = {}  # ticket -> party, at the current gathering
        self._inside: dict[int, Party] = {}  # ticket -> party, at earlier gatherings
        self._counts: dict[int, int] = {}  # gathering -> how many are inside
        self._owned = BySession()
        self._held = False

    @change(_ARRIVE, parties=POSITIVE, stays=FLAG, label=PLAIN)
    def arrive(
        self, context: Context, parties: int, stays: bool = False, label: Any = None
    ) -> tuple[bool, int, int]:
        """Join the current gathering without waiting for the barrier to open.

        Args:
            parties: The number of parties that the gathering needs.
            stays: Stay inside after the barrier opens, until `leave` is called. Defaults to False.
            label: A value that `waiting` and `inside` report.

        Returns:
            A tuple of whether this arrival opened the barrier, the ticket and the gathering's
            number.

        Raises:
            ConfiguredOtherwise: The waiting parties specified a different number of parties.
        """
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

    @change(roles.CANCEL, ticket=NATURAL)
    def cancel(self, context: Context, ticket: int) -> str:
        """Stop waiting at the barrier.

        Args:
            ticket: The ticket that `arrive` returned.

        Returns:
            `"cancelled"`, or `"opened"` if the gathering has already opened. In that case, a party
            that arrived with `stays` is inside.

        Raises:
            NotHeld: The ticket belongs to another session or was never issued.
        """
        if not 0 < ticket <= self._last:
            raise NotHeld(f"there was never a ticket {describe_number(ticket)}")
        party = self._waiting.get(ticket) or self._inside.get(ticket)
        if party is not None and party.session != context.session:
            raise NotHeld(f"ticket {ticket} belongs to another session")
        if party is None or ticket in self._inside:
            return OPENED
        self._stop_waiting(context, ticket, CANCELLED)
        return CANCELLED

    @change(roles.RELEASE, ticket=NATURAL)
    def leave(self, context: Context, ticket: int) -> tuple[bool, int]:
        """Leave the barrier after staying inside.

        Args:
            ticket: The party's ticket.

        Returns:
            A tuple of whether all parties have now left, and the gathering's number.

        Raises:
            NotHeld: This session has no party inside with this ticket.
        """
        party = self._inside.get(ticket)
        if party is None:
            raise NotHeld(f"no party is inside with ticket {describe_number(ticket)}")
        if party.session != context.session:
            raise NotHeld(f"ticket {ticket} belongs to another session")
        return self._leave(context, ticket), party.gathering

    @change(roles.MANAGE)
    def hold(self, context: Context) -> bool:
        """Close the gate. Returns False if it was already closed."""
        if self._held:
            return False
        self._held = True
        context.publish(("held",), "gate")
        return True

    @change(replace(roles.MANAGE, is_cleanup=True))
    def lift(self, context: Context) -> bool:
        """Open the gate. Returns False if it was already open."""
        if not self._held:
            return False
        self._held = False
        context.publish(("lifted",), "gate")
        return True

    @query()
    def held(self) -> bool:
        """Return whether the gate is closed."""
        return self._held

    @query()
    def opened(self) -> int:
        """Return the number of gatherings that have opened.

        To wait for gathering n, wait until this number is at least n.
        """
        return self._opened

    @query()
    def parties(self) -> int:
        """Return how many parties the current gathering needs, or 0 if none has arrived."""
        return self._parties

    @query()
    def waiting(self) -> list[tuple[int, Any, tuple[int, ...]]]:
        """Return `(ticket, label, session)` for each waiting party, in order."""
        return _parties_of(self._waiting, self._opened + 1)

    @query(gathering=maybe(POSITIVE))
    def inside(self, gathering: int | None = None) -> list[tuple[int, Any, tuple[int, ...]]]:
        """Return `(ticket, label, session)` for each party that is inside.

        Args:
            gathering: The gathering to list. Defaults to the one that opened most recently.
        """
        gathering = self._opened if gathering is None else gathering
        return _parties_of(self._inside, gathering)

    @query(ticket=NATURAL)
    def state(self, ticket: int) -> str:
        """Return a party's state: `"waiting"`, `"inside"` or `"passed"`.

        `"passed"` means that the party left after the gathering opened, that it cancelled, or that
        its session ended.

        Args:
            ticket: The party's ticket.
        """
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
        """Return the opened and party counts, the last ticket, the gate and the parties present."""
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
        """Remove a party that is inside and return whether it was its gathering's last."""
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
