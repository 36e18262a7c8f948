"""The replicated election: one leader at a time, elected in the order of asking."""

from __future__ import annotations

from typing import Any

from paxos_ray.machines.context import Context
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.standard.permits import Grants
from paxos_ray.machines.values.argument_kinds import NATURAL, PLAIN, POSITIVE, maybe
from paxos_ray.machines.values.checks import Duration

ELECTED = "elected"


class Election(Grants):
    """Each candidate gets a number. Once it is elected, that is its *term*, which is higher than
    those of all leaders before. Use it as a fencing token for the leader's actions.

    Events, with the number as key: `("elected", term, value)`, also without a wait; `("proclaimed",
    term, value)`; `("resigned", …)`; `("expired", …)` when the lease is over; `("ended", …)` when
    the session is; `("cancelled", …)`. To observe the leader, watch the object without a key.
    """

    __slots__ = ()

    kind = "election"
    _granted = ELECTED
    _released = "resigned"

    @change(value=PLAIN, lease_ms=maybe(POSITIVE))
    def campaign(
        self, context: Context, value: Any = None, lease_ms: Duration | None = None
    ) -> tuple[bool, int | None]:
        """Run for election: `(True, term)` if elected at once, else `(False, ticket)`.

        The leader leads until it resigns or its session ends; with `lease_ms` at most for that
        time, in ms of log time, from the election or the last `renew` on. `value` is shown to
        observers, for example the leader's address.
        """
        elected, number = self.ask(context, 1, lease_ms, True, value)
        if elected:
            context.publish((ELECTED, number, value), number)
        return elected, number

    @change(term=NATURAL, value=PLAIN)
    def proclaim(self, context: Context, term: int, value: Any) -> None:
        """Let the leader show observers another value. Raises `NotHeld` if `term` is over."""
        self.held[term] = self.mine(context, term)._replace(label=value)
        context.publish(("proclaimed", term, value), term)

    @change(term=NATURAL)
    def resign(self, context: Context, term: int) -> None:
        """Stop leading; the next candidate is elected. Raises `NotHeld` if `term` is over."""
        self.give_back(context, term)

    @change(term=NATURAL, lease_ms=maybe(POSITIVE))
    def renew(self, context: Context, term: int, lease_ms: Duration | None = None) -> int | None:
        """Let the lease end `lease_ms` from now (None: with the session). Returns the stamp of its
        end. Raises `NotHeld`."""
        return super().renew(context, term, lease_ms)

    @query()
    def leader(self) -> tuple[int, Any, int | None, tuple[int, ...]] | None:
        """`(term, value, expires, session)`, or None."""
        for term, value, _, expires, session in self.granted():
            return term, value, expires, session
        return None

    @query(most=maybe(POSITIVE))
    def candidates(self, most: int | None = None) -> list[tuple[int, Any, tuple[int, ...]]]:
        """`(ticket, value, session)` of the first `most` candidates, in the order of their
        election."""
        return [(ticket, value, session) for ticket, value, _, session in self.wait_queue(most)]
