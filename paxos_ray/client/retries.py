"""Decides when a client retries a call to the leader and when it gives up.

A call that fails or times out is retried until it gets a response or the island shuts down. This is
safe because a session applies each operation only once. The work is divided as follows:

- `Retries`, in this module, decides what a failure means.
- `LeaderCalls.failed` requeues the call with a backoff.
- `ClientSession.repeat` resends all pending operations with their original sequence numbers.
- `LeaderCalls.repetition_of` lets a late response complete the retry that replaced its call.
- `transport.failover` chooses the relay that receives the calls.

Calls that go directly to citizens are retried in `reads` and `streams`.
"""

from collections.abc import Callable
from typing import Any, Protocol

from paxos_ray.client.event_loop import in_thread
from paxos_ray.client.interfaces import ConnectionLost, Link, ProcessEnded, ProcessLost
from paxos_ray.client.leader_calls import LeaderCall, LeaderCalls, total_transfer_s
from paxos_ray.retry import spawn
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import RELAY_RESTARTING, NoQuorum, NotAdmitted, Overloaded, TimedOut


class RetryingClient(Protocol):
    """The parts of a `Client` that `Retries` needs."""

    link: Link

    def close(self, error: Exception) -> None:
        """See `Client.close`."""

    def follow(self) -> bool:
        """See `Client.follow`."""

    def interrupt(self, error: NoQuorum) -> None:
        """See `Client.interrupt`."""


class Retries:
    """Handles failures of one client's calls. Runs on its event loop and uses that loop's clock."""

    def __init__(
        self, client: RetryingClient, calls: LeaderCalls, clock: Callable[[], float]
    ) -> None:
        self.no_quorum = 0
        """How many calls have failed with `NoQuorum` since the last response."""
        self._client = client
        self._calls = calls
        self._clock = clock

    def failed(self, call: LeaderCall, error: Exception, relay: Any) -> None:
        """Retry a failed call to `relay`, unless the island has shut down.

        The retry is immediate if only the connection was lost. Otherwise, it follows a backoff.
        """
        client, link = self._client, self._client.link
        disconnected = isinstance(error, ConnectionLost)
        is_new = self._calls.is_new_failure(call)
        self._calls.failed(call, error, self._clock(), pauses=not disconnected)
        fatal = link.end() or (error if isinstance(error, NotAdmitted) else None)
        if fatal is not None:
            client.close(fatal)
        elif isinstance(error, ProcessEnded):
            if relay is link.relay and relay is not link.coordinator:  # the deputy was replaced
                self.retry_overdue(lost=True)
            spawn(in_thread(client.follow))
        elif isinstance(error, ProcessLost | NoQuorum) or RELAY_RESTARTING in str(error):
            # Calls to a previous relay may fail late, which says nothing about the current one.
            if relay is link.relay:  # another relay may be able to reach the island or a majority
                self.retry_overdue(lost=True)
            if is_new and isinstance(error, NoQuorum):
                self.no_quorum += 1
                if self.no_quorum > 1:
                    client.interrupt(error)
        elif is_new and not disconnected and not isinstance(error, TimedOut | Overloaded):
            log.warning("island %s: %s", link.island, error)

    def retry_overdue(self, lost: bool = False) -> None:
        """Retry overdue calls, or retry all calls immediately if the link switches relays.

        `lost` indicates that the current relay is unreachable.
        """
        calls, now = self._calls, self._clock()
        oldest = min((call.began for call in calls.open), default=now)
        transfer_s = total_transfer_s(calls.open)
        switched = self._client.link.fail_over(max(0.0, now - oldest - transfer_s), lost)
        if switched:
            calls.not_before = 0.0
        for call in list(calls.open) if switched else calls.overdue(now):
            calls.failed(call, TimedOut("no answer"), now, pauses=not switched)
