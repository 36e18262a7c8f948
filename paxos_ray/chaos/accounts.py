"""The durable actor workload: random transfers between accounts, and their checks."""

import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import count
from random import Random
from typing import Any, NamedTuple

from paxos_ray.chaos.checks import Check, abridged
from paxos_ray.chaos.random_calls import CALL_TIMEOUT_S, Transfer
from paxos_ray.durable.actors import Actors
from paxos_ray.machines.classes.decorators import query
from paxos_ray.machines.context import context
from paxos_ray.machines.errors import HostCrashed
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import OutcomeUnknown, Overloaded, TimedOut

ACCOUNTS = 1_000
OPENING_BALANCE = 1_000
HOSTS = 2

BURST = 3
"""The number of transfers that a client makes concurrently."""

_POLL_INTERVAL_S = 0.1

Booking = tuple[str, int, int, int, tuple[int, int]]
"""A transfer as an account stores it: ID, source, target, amount and receipt."""


class Account:
    """A durable actor that remembers each debit and credit. It may be overdrawn."""

    def __init__(self) -> None:
        self.balance = OPENING_BALANCE
        self.debits: list[Booking] = []
        self.credits: list[Booking] = []

    def transfer(self, id: str, target: int, amount: int) -> tuple[int, int]:
        """Debit this account, send the credit, and return a receipt.

        Each execution produces a different receipt, so the checks can detect a reply or message
        from an execution that was never committed.
        """
        here: Any = context()
        receipt = time.time_ns(), uuid.uuid4().time_low
        booking = id, here.key, target, amount, receipt
        self.balance -= amount
        self.debits.append(booking)
        self._send_credit(booking)
        return receipt

    def _send_credit(self, booking: Booking) -> None:
        here: Any = context()
        _, _, target, _, _ = booking
        here.actors[target].credit.send(booking)

    async def credit(self, booking: Booking) -> None:
        """Apply the second half of a transfer.

        This method is `async` so that the workload covers both sync and async methods.
        """
        self.balance += booking[3]
        self.credits.append(booking)

    @query
    def statement(self) -> tuple[int, list[Booking], list[Booking]]:
        """Return the fields of a `Statement`."""
        return self.balance, self.debits, self.credits


class Statement(NamedTuple):
    """The state of an account."""

    balance: int
    debits: list[Booking]
    credits: list[Booking]


def accounts_name(run: str) -> str:
    """Return the name of the actor group that holds a chaos run's accounts."""
    return f"{run}/accounts"


class Teller:
    """Makes random transfers for one caller. `clock` returns the time in ns."""

    def __init__(self, name: str, seed: int, clock: Callable[[], int] = time.monotonic_ns) -> None:
        self._name, self._clock = name, clock
        self._random = Random(f"{seed} {name} transfers")
        self._numbers = count(1)

    def transfer(self, accounts: Actors[Any]) -> Iterator[Transfer]:
        """Make `BURST` concurrent transfers and yield each with its outcome."""
        sent = []
        for _ in range(BURST):
            id, amount = f"{self._name}/{next(self._numbers)}", self._random.randint(1, 100)
            source, target = self._random.sample(range(ACCOUNTS), 2)
            transfer = Transfer(id, source, target, amount, self._clock())
            sent.append((transfer, accounts[source].transfer.remote(id, target, amount)))
        for transfer, response in sent:
            receipt, failed = None, False
            try:
                receipt = response.result(CALL_TIMEOUT_S)
            except HostCrashed:
                failed = True
            except OutcomeUnknown, TimedOut, Overloaded:
                pass
            yield transfer._replace(ended=self._clock(), receipt=receipt, failed=failed)


def check(
    accounts: Actors[Any], statements: Sequence[Statement], transfers: Iterable[Transfer]
) -> list[Check]:
    """Run the checks on accounts that have no transfers in flight."""
    dead = [f"{each.method}{each.args}: {each.error}" for each in accounts.dead()]
    return [
        exact_total(statements),
        transfers_once(statements, transfers),
        Check("no dead messages", "the credits that the accounts have sent", abridged(dead)),
    ]


def read_at_rest(
    accounts: Actors[Any], deadline: Deadline, has_runs: Callable[[], bool] = lambda: False
) -> list[Statement]:
    """Return all account statements as of a moment with no pending messages or runs.

    A transfer with an unknown outcome may still be applied, so the statements are reread until they
    are the same before and after such a moment.
    """
    before, waiting = None, 0
    while True:
        while (has_runs() or (waiting := accounts.waiting())) and not deadline.expired:
            time.sleep(_POLL_INTERVAL_S)
        if deadline.expired:
            raise TimedOut(f"the accounts do not come to rest; {waiting:,} messages wait")
        responses = [accounts[key].statement.remote() for key in range(ACCOUNTS)]
        statements = [Statement(*each.result(deadline.left_s(0.1))) for each in responses]
        if statements == before:
            return statements
        before = statements


def exact_total(statements: Sequence[Statement]) -> Check:
    """Check that the total is conserved and that each balance matches its bookings."""
    total, expected = sum(each.balance for each in statements), OPENING_BALANCE * len(statements)
    wrong = [] if total == expected else [f"the total is {total:,}, not {expected:,}"]
    for key, (balance, debits, credits) in enumerate(statements):
        booked = OPENING_BALANCE + sum(b[3] for b in credits) - sum(b[3] for b in debits)
        if balance != booked:
            wrong.append(f"account {key} has {balance:,}, but its bookings make {booked:,}")
    return Check("exact total", f"{total:,} in {len(statements):,} accounts", abridged(wrong))


def transfers_once(statements: Sequence[Statement], transfers: Iterable[Transfer]) -> Check:
    """Check that each transfer was applied the right number of times.

    An acknowledged transfer must be debited and credited exactly once, with the receipt that its
    client received. A failed transfer must not be applied, and any other at most once. A killed
    client does not report its last transfers, so their outcome is also unknown.
    """
    reported = {transfer.id: transfer for transfer in transfers}
    debits = _by_id(statement.debits for statement in statements)
    credits = _by_id(statement.credits for statement in statements)
    ids, wrong = sorted({*reported, *debits, *credits}), []
    for id in ids:
        problem = _problem(reported.get(id), debits.get(id, []), credits.get(id, []))
        if problem is not None:
            wrong.append(f"transfer {id} {problem}")
    acknowledged = sum(transfer.receipt is not None for transfer in reported.values())
    failed = sum(transfer.failed for transfer in reported.values())
    if not acknowledged:
        wrong.append("no transfer was acknowledged")
    says = (
        f"{acknowledged:,} acknowledged, {failed:,} failed and "
        f"{len(ids) - acknowledged - failed:,} other transfers"
    )
    return Check("transfers once", says, abridged(wrong))


def _by_id(accounts: Iterable[list[Booking]]) -> Mapping[str, list[tuple[int, Booking]]]:
    """Group bookings by transfer ID, pairing each with the account that stores it."""
    found = defaultdict(list)
    for key, bookings in enumerate(accounts):
        for booking in bookings:
            found[booking[0]].append((key, booking))
    return found


def _problem(
    transfer: Transfer | None,
    debits: Sequence[tuple[int, Booking]],
    credits: Sequence[tuple[int, Booking]],
) -> str | None:
    if len(debits) != len(credits) or len(debits) > 1:
        return f"has {len(debits)} debits and {len(credits)} credits"
    if not debits:
        return "was acknowledged, but not applied" if transfer and transfer.receipt else None
    booking = debits[0][1]
    if (debits[0], credits[0]) != ((booking[1], booking), (booking[2], booking)):
        return f"was debited as {debits[0]}, but credited as {credits[0]}"
    if transfer is None:
        return None
    if transfer.failed:
        return "has failed with HostCrashed, but was applied"
    expected = (*transfer[:4], transfer.receipt or booking[4])
    return None if booking == expected else f"was booked as {booking}, not as {expected}"
