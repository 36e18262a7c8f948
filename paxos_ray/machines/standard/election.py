"""The replicated election: one leader at a time, elected in request order."""

from typing import Any

from paxos_ray.machines.context import Context
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.standard.permits import Grants
from paxos_ray.machines.values.argument_kinds import NATURAL, PLAIN, POSITIVE, maybe
from paxos_ray.machines.values.checks import Duration

ELECTED = "elected"


class Election(Grants):
    """Each candidate is assigned a number, which becomes its *term* once it is elected.

    A leader's term is higher than every earlier leader's. Use it as a fencing token for the
    leader's actions.

    #### Events

    Events are keyed by the candidate's number. To observe the leader, watch the object without a
    key.

    - `("elected", term, value)`, even if the candidate did not have to wait
    - `("proclaimed", term, value)`
    - `("resigned", …)`
    - `("expired", …)` when the lease expires
    - `("ended", …)` when the session ends
    - `("cancelled", …)`
    """

    __slots__ = ()

    kind = "election"
    grant_noun = "term"
    _granted = ELECTED
    _released = "resigned"

    @change(roles.REQUEST, value=PLAIN, lease_ms=maybe(POSITIVE))
    def campaign(
        self, context: Context, value: Any = None, lease_ms: Duration | None = None
    ) -> tuple[bool, int | None]:
        """Run for election without waiting to be elected.

        The leader leads until it resigns, its session ends or its lease expires.

        Args:
            value: A value for observers to see, such as the leader's address.
            lease_ms: Maximum time to lead after the election or the last `renew`, in milliseconds
                of log time. By default, there is no lease.

        Returns:
            `(True, term)` if elected immediately, or else `(False, ticket)`.
        """
        elected, number = self.ask(context, 1, lease_ms, True, value)
        if elected:
            context.publish((ELECTED, number, value), number)
        return elected, number

    @change(roles.USE, term=NATURAL, value=PLAIN)
    def proclaim(self, context: Context, term: int, value: Any) -> None:
        """Change the value that the leader shows to observers.

        Args:
            term: The leader's term.
            value: The new value.

        Raises:
            NotHeld: This session does not hold the term, for example because it is over.
        """
        self.held[term] = self.mine(context, term)._replace(label=value)
        context.publish(("proclaimed", term, value), term)

    @change(roles.RELEASE, term=NATURAL)
    def resign(self, context: Context, term: int) -> None:
        """Stop leading so that the next candidate is elected.

        Args:
            term: The leader's term.

        Raises:
            NotHeld: This session does not hold the term, for example because it is over.
        """
        self.give_back(context, term)

    @change(roles.RENEW, term=NATURAL, lease_ms=maybe(POSITIVE))
    def renew(self, context: Context, term: int, lease_ms: Duration | None = None) -> int | None:
        """Renew the leader's lease.

        Args:
            term: The leader's term.
            lease_ms: Time from now until the lease expires, in milliseconds of log time. By
                default, it lasts until the session ends.

        Returns:
            The stamp at which the lease expires, or None if `lease_ms` is None.

        Raises:
            NotHeld: This session does not hold the term.
        """
        return super().renew(context, term, lease_ms)

    @query()
    def leader(self) -> tuple[int, Any, int | None, tuple[int, ...]] | None:
        """Return the leader as `(term, value, expires, session)`, or None."""
        for term, value, _, expires, session in self.granted():
            return term, value, expires, session
        return None

    @query(most=maybe(POSITIVE))
    def candidates(self, most: int | None = None) -> list[tuple[int, Any, tuple[int, ...]]]:
        """Return `(ticket, value, session)` for each candidate, in order of succession.

        Args:
            most: Maximum number of candidates to return. By default, returns all of them.
        """
        return [(ticket, value, session) for ticket, value, _, session in self.wait_queue(most)]
