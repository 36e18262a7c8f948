"""Moves a host's large replies to and from the voters. See `host.large_calls`."""

from collections.abc import Callable
from contextvars import Context
from functools import partial

from paxos_ray.client.event_loop import in_thread
from paxos_ray.durable.calling.large_values import Loan, expand, placeholder, with_patience
from paxos_ray.durable.data.protocol import encode_error
from paxos_ray.durable.host.large_calls import LentReply
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.runtime.shared_host import SharedHost
from paxos_ray.durable.runtime.workers import timeout_suspended
from paxos_ray.machines.errors import OperationFailed
from paxos_ray.retry import spawn
from paxos_ray.wire.errors import PaxosError, ValueLost

_LOST = OperationFailed("the call was applied, but no citizen has its large result anymore")


class ReplyValues:
    """Performs the I/O for a host's `LargeCalls`."""

    def __init__(self, shared: SharedHost) -> None:
        self._shared = shared
        shared.host.large_calls.read_value = lambda stored, then: spawn(self._read(stored, then))

    def lend(self, turn: Turn, reply: bytes) -> bytes:
        """Send a running turn's reply to the voters, and return the placeholder to commit.

        Waits through outages. Can raise `StorageError`.
        """
        lending = partial(Loan, self._shared.client, reply, f"the result of {turn.method}")
        with timeout_suspended(turn):
            loan = Context().run(with_patience, lending)  # these are not the method's own calls
        lent = LentReply(reply, placeholder(loan.content), loan.end)
        with self._shared.lock:
            self._shared.host.large_calls.keep(turn, lent)
        return lent.placeholder

    async def _read(self, stored: bytes, then: Callable[[bytes], None]) -> None:
        try:
            reply = await in_thread(with_patience, partial(expand, self._shared.client, stored))
        except ValueLost:
            reply = encode_error(_LOST)
        except PaxosError:  # this host is ending, so the caller asks the next one
            return
        with self._shared.changing():
            then(reply)
