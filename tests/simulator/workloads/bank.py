"""A bank for the simulated clients, written like a user's replicated class.

The total amount of money never changes. Earmarked money is not in any account, and is returned when
the hold or its session ends. The class exercises every feature available to a replicated method.
"""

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
    """Earmarked money, which is not in any account."""

    def __init__(self, account: str, amount: int, expires: int | None) -> None:
        self.account = account
        self.amount = amount
        self.expires = expires
        self.session = context().session
        self.id = context().fresh_id()


@replicated
class Bank:
    """Updates balances before checking them, so a method that raises must be rolled back."""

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
        """Take money out of an account, for `lease_ms` or indefinitely.

        Returns the hold's number, ID and expiration time.
        """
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
        """Return the balances."""
        return self.balances

    @query
    def held(self) -> dict[int, tuple[str, int, str]]:
        """Return each hold's account, amount and ID, by number."""
        return {number: (h.account, h.amount, h.id) for number, h in self.holds.items()}

    def session_ended(self, session: Position) -> None:
        """Put the session's earmarked money back."""
        for number in [n for n, hold in self.holds.items() if hold.session == session]:
            self._give_back(number)

    def due(self) -> int | None:
        """Return when the next hold expires."""
        ends = (hold.expires for hold in self.holds.values() if hold.expires is not None)
        return min(ends, default=None)

    def tick(self) -> None:
        """Release the holds whose leases have expired."""
        now = context().stamp
        for number, hold in list(self.holds.items()):
            if hold.expires is not None and hold.expires <= now:
                self._give_back(number)

    def lapse(self, number: int) -> None:
        """Release a hold if its lease has expired.

        `TimedBank` timers call this. After an upgrade, they can fire on any bank class.
        """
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
    """A `Bank` that validates before it changes anything.

    It is recovered from a journal of calls instead of its pickled state.
    """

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
    """A `Bank` with a timer for each hold. Requires a feature level with timers."""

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
    """Migrate a bank to another class by having each account pay 3 to the next.

    Raises `Overdrawn` if an account has less, after earlier accounts have already paid.
    """
    accounts = list(bank.balances)
    for source, target in zip(accounts, accounts[1:] + accounts[:1], strict=True):
        bank.transfer(source, target, 3)


def time(bank: Bank) -> None:
    """Migrate a bank to `TimedBank` by giving each hold a timer."""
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
