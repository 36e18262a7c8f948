"""A replicated class as a user would write it, for the simulated clients: a bank.

The total amount of money never changes. Earmarked money is in no account; it goes back when the
hold or its session ends. The class uses everything that a replicated method may use.
"""

from __future__ import annotations

from collections.abc import Callable

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.decorators import query, replicated
from paxos_ray.machines.context import context

ACCOUNTS = ("ann", "bob", "cyd")
EACH = 5


class Overdrawn(Exception):
    """There is not enough money in the account."""


class NotYours(Exception):
    """The hold belongs to another session, or has ended."""


class Hold:
    """Earmarked money, which is in no account."""

    def __init__(self, account: str, amount: int, expires: int | None) -> None:
        self.account = account
        self.amount = amount
        self.expires = expires
        self.session = context().session
        self.id = context().fresh_id()


@replicated
class Bank:
    """Changes the balances before it checks them, so a method that raises must be rolled back."""

    def __init__(self, *accounts: str, each: int) -> None:
        self.balances = dict.fromkeys(accounts, each)
        self.holds: dict[int, Hold] = {}
        self.last = 0

    def transfer(self, source: str, target: str, amount: int) -> tuple[int, int]:
        """Move money between accounts. Returns both balances."""
        self.balances[source] -= amount
        self.balances[target] += amount
        self._check(source)
        return self.balances[source], self.balances[target]

    def earmark(
        self, account: str, amount: int, lease_ms: int | None
    ) -> tuple[int, str, int | None]:
        """Take money out of an account, for `lease_ms` or without limit. Returns the hold's number
        and id, and when it ends."""
        self.last += 1
        expires = None if lease_ms is None else context().stamp + lease_ms
        self.holds[self.last] = hold = Hold(account, amount, expires)
        self.balances[account] -= amount
        self._check(account)
        return self.last, hold.id, expires

    def settle(self, number: int, target: str) -> int:
        """Put the session's earmarked money into an account. Returns the balance."""
        hold = self.holds.pop(number, None)
        if hold is None or hold.session != context().session:
            raise NotYours(number)
        self.balances[target] += hold.amount
        return self.balances[target]

    def raffle(self, amount: int) -> tuple[str, str]:
        """Move money between two random accounts."""
        source, target = context().random.sample(list(self.balances), 2)
        self.transfer(source, target, amount)
        return source, target

    @query
    def accounts(self) -> dict[str, int]:
        """The balances."""
        return self.balances

    @query
    def held(self) -> dict[int, tuple[str, int, str]]:
        """Account, amount and id of each hold, by number."""
        return {number: (h.account, h.amount, h.id) for number, h in self.holds.items()}

    def session_ended(self, session: Position) -> None:
        """Put the session's earmarked money back."""
        for number in [n for n, hold in self.holds.items() if hold.session == session]:
            self._give_back(number)

    def due(self) -> int | None:
        """When the next hold ends."""
        ends = (hold.expires for hold in self.holds.values() if hold.expires is not None)
        return min(ends, default=None)

    def tick(self) -> None:
        """End the holds whose lease is over."""
        now = context().stamp
        for number, hold in list(self.holds.items()):
            if hold.expires is not None and hold.expires <= now:
                self._give_back(number)

    def lapse(self, number: int) -> None:
        """End a hold if its lease is over. A `TimedBank` has this called; after an upgrade, any
        bank."""
        hold = self.holds.get(number)
        if hold is not None and hold.expires is not None and hold.expires <= context().stamp:
            self._give_back(number)

    def _give_back(self, number: int) -> None:
        hold = self.holds.pop(number)
        self.balances[hold.account] += hold.amount

    def _check(self, account: str) -> None:
        if self.balances[account] < 0:
            raise Overdrawn(account)


@replicated(checks_first=True)
class CarefulBank(Bank):
    """A `Bank` that checks before it changes anything. It is recovered from a journal of calls, not
    from its pickled state."""

    def transfer(self, source: str, target: str, amount: int) -> tuple[int, int]:
        """See `Bank.transfer`."""
        self._afford(source, amount)
        self.balances[target]  # raises for an unknown account, before anything has changed
        return super().transfer(source, target, amount)

    def earmark(
        self, account: str, amount: int, lease_ms: int | None
    ) -> tuple[int, str, int | None]:
        """See `Bank.earmark`."""
        self._afford(account, amount)
        return super().earmark(account, amount, lease_ms)

    def settle(self, number: int, target: str) -> int:
        """See `Bank.settle`."""
        hold = self.holds.get(number)
        if hold is None or hold.session != context().session:
            raise NotYours(number)
        self.balances[target]
        return super().settle(number, target)

    def _afford(self, account: str, amount: int) -> None:
        if self.balances[account] < amount:
            raise Overdrawn(account)


@replicated
class TimedBank(Bank):
    """A `Bank` in which each hold has a timer. It needs a feature level with timers."""

    due = tick = None  # type: ignore[assignment]

    def earmark(
        self, account: str, amount: int, lease_ms: int | None
    ) -> tuple[int, str, int | None]:
        """See `Bank.earmark`."""
        if lease_ms is not None:
            context().after(lease_ms, self.lapse, self.last + 1, name=f"hold {self.last + 1}")
        return super().earmark(account, amount, lease_ms)

    def settle(self, number: int, target: str) -> int:
        """See `Bank.settle`."""
        context().cancel(f"hold {number}")
        return super().settle(number, target)


def collect(bank: Bank) -> None:
    """Adapts a bank to another class: each account pays 3 to the next one. Raises `Overdrawn` if
    one has less, after others have paid."""
    accounts = list(bank.balances)
    for source, target in zip(accounts, accounts[1:] + accounts[:1], strict=True):
        bank.transfer(source, target, 3)


def time(bank: Bank) -> None:
    """Adapts a bank to `TimedBank`: each hold gets a timer."""
    call_context = context()
    for number, hold in bank.holds.items():
        if hold.expires is not None:
            call_context.after(
                hold.expires - call_context.stamp, bank.lapse, number, name=f"hold {number}"
            )


MIGRATIONS: dict[str, Callable[[Bank], None] | None] = {"": None, "collect": collect, "time": time}
"""The migrations that clients use when they upgrade a bank, by name."""

CLASSES: dict[str, type[Bank]] = {
    "Bank": Bank,
    "CarefulBank": CarefulBank,
    "TimedBank": TimedBank,
}
"""The classes that clients deploy."""

PLAIN = ("Bank", "CarefulBank")
"""The classes that need no timers."""
