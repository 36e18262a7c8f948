"""Calls to a rate limiter, on a log whose stamps the tests choose."""

from typing import Any

from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.operations import encode_pass
from tests.machines.shop import Shop


class Caller(Shop):
    """A session that uses the limiter `x`."""

    def change(self, method: str, *arguments: Any) -> Any:
        return value_of(*self.send(("x", f"rate_limiter.{method}", arguments)))

    def read(self, method: str, *arguments: Any) -> Any:
        return self.replica.query("x", f"rate_limiter.{method}", arguments)

    def use(self, amount: Any, key: Any = "") -> Any:
        """Acquire and report an amount, and return its receipt."""
        is_granted, ticket, receipt = self.change("acquire", amount, key)
        assert is_granted
        self.change("report", ticket)
        return receipt

    def at(self, stamp: int) -> None:
        self.log.append(encode_pass(), stamp)
        self.twin()
