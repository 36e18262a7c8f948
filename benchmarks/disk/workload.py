"""The runs and collections that fill the island, with random keys and incompressible values."""

import os
from collections import deque
from collections.abc import Iterable
from secrets import token_hex
from typing import Any

import paxos_ray

LIMIT_S = 3_600.0
VALUE_BYTES = 8_000
RUN_STEPS = 4
RUN_BYTES = RUN_STEPS * VALUE_BYTES
ACCOUNT_ITEMS = 32
ACCOUNT_BYTES = ACCOUNT_ITEMS * VALUE_BYTES

_PENDING_BYTES = 8_000_000
_MAX_PENDING = 1_000
_SMALL_ITEMS_IN_A_CALL = 10_000


def produce(size: int) -> bytes:
    """The step function."""
    return os.urandom(size)


class Account:
    """An actor with collections and a workflow."""

    def __init__(self) -> None:
        self.visits = 0
        self.documents = paxos_ray.DurableDict[int, bytes]()
        self.history = paxos_ray.DurableList[int]()

    def visit(self) -> int:
        """Make a small change."""
        self.visits += 1
        return self.visits

    def write(self) -> None:
        """Write or overwrite all documents."""
        for number in range(ACCOUNT_ITEMS):
            self.documents[number] = produce(VALUE_BYTES)

    def extend(self, count: int) -> None:
        """Add small items."""
        self.history.extend(range(count))

    def clear(self) -> None:
        """Remove the small items."""
        self.history.clear()

    @paxos_ray.workflow
    async def job(self, steps: int, size: int) -> None:
        """Run sequential steps that each return `size` bytes."""
        for _ in range(steps):
            await paxos_ray.step(produce, size)


def deploy(island: paxos_ray.Island) -> Any:
    """Deploy and return the group of accounts."""
    return island.actors("accounts", Account, cache_bytes=16 << 20, progress=False)


def new_keys(count: int) -> list[str]:
    """Return random keys."""
    return [token_hex(16) for _ in range(count)]


def run_jobs(accounts: Any, count: int, steps: int, size: int) -> None:
    """Complete `count` runs, each on its own actor."""
    calls = (accounts[key].job.remote(steps, size) for key in new_keys(count))
    _await_all(calls, steps * size)


def write_documents(accounts: Any, keys: list[str]) -> None:
    """Write `ACCOUNT_BYTES` to each of these actors."""
    _await_all((accounts[key].write.remote() for key in keys), ACCOUNT_BYTES)


def extend_history(account: Any, count: int) -> None:
    """Add this many small items to one collection."""
    for first in range(0, count, _SMALL_ITEMS_IN_A_CALL):
        account.extend.remote(min(_SMALL_ITEMS_IN_A_CALL, count - first)).result(LIMIT_S)


def _await_all(calls: Iterable[paxos_ray.Response[Any]], bytes_each: int) -> None:
    most = min(_MAX_PENDING, _PENDING_BYTES // bytes_each)
    pending: deque[paxos_ray.Response[Any]] = deque()
    for call in calls:
        pending.append(call)
        if len(pending) > most:
            # Wait for half at a time, so that the next calls are batched.
            for _ in range(most // 2):
                pending.popleft().result(LIMIT_S)
    for call in pending:
        call.result(LIMIT_S)
