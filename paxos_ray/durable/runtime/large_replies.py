"""Moves a host's large replies to and from the voters. See `host.large_calls`."""

import threading
from collections.abc import Callable
from contextvars import Context
from functools import partial

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread
from paxos_ray.durable.calling.large_values import Loan, expand, placeholder, with_patience
from paxos_ray.durable.data.protocol import encode_error
from paxos_ray.durable.host.large_calls import LargeCalls, LentReply
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.runtime.workers import timeout_suspended
from paxos_ray.machines.errors import OperationFailed
from paxos_ray.retry import spawn
from paxos_ray.wire.errors import PaxosError, ValueLost

_LOST = OperationFailed("the call was applied, but no citizen has its large result anymore")


class ReplyValues:
    """Performs the I/O for `calls`, which `lock` guards. `wake` makes the host flush."""

    def __init__(
        self, client: Client, calls: LargeCalls, lock: threading.Lock, wake: Callable[[], None]
    ) -> None:
        self._client = client
        self._calls = calls
        self._lock = lock
        self._wake = wake
        calls.read_value = lambda stored, then: spawn(self._read(stored, then))

    def lend(self, turn: Turn, reply: bytes) -> bytes:
        """Send a running turn's reply to the voters, and return the placeholder to commit.

        Waits through outages. Can raise `StorageError`.
        """
        lending = partial(Loan, self._client, reply, f"the result of {turn.method}")
        with timeout_suspended(turn):
            loan = Context().run(with_patience, lending)  # these are not the method's own calls
        lent = LentReply(reply, placeholder(loan.content), loan.end)
        with self._lock:
            self._calls.keep(turn, lent)
        return lent.placeholder

    async def _read(self, stored: bytes, then: Callable[[bytes], None]) -> None:
        try:
            reply = await in_thread(with_patience, partial(expand, self._client, stored))
        except ValueLost:
            reply = encode_error(_LOST)
        except PaxosError:  # this host is ending, so the caller asks the next one
            return
        with self._lock:
            then(reply)
        self._wake()
