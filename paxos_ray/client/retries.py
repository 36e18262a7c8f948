"""When a client retries a call to the leader, and when it gives up.

A call is retried if it fails or is overdue, until it is answered or the island has ended. That is
safe because a session applies each operation once. The parts:

- `Retries`, here, decides what a failure means;
- `LeaderCalls.failed` queues the call again, after a back-off;
- `ClientSession.repeat` resends all unanswered operations under their sequence numbers;
- `LeaderCalls.repetition_of` lets a late answer count for the call that was made instead;
- `transport.failover` chooses the relay that gets them.

Calls that go directly to citizens are retried in `reads` and `streams`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Protocol

from paxos_ray.client.event_loop import in_thread
from paxos_ray.client.interfaces import ConnectionLost, Link, ProcessEnded, ProcessLost
from paxos_ray.client.leader_calls import LeaderCall, LeaderCalls, total_transfer_s
from paxos_ray.retry import spawn
from paxos_ray.wire.errors import RELAY_RESTARTING, NoQuorum, NotAdmitted, Overloaded, TimedOut

log = logging.getLogger("paxos_ray")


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
    """Handles the failures of one client's `calls`. Used in its event loop, which has `clock`."""

    def __init__(
        self, client: RetryingClient, calls: LeaderCalls, clock: Callable[[], float]
    ) -> None:
        self.no_quorum = 0
        """How many calls have failed with `NoQuorum` since the last answer."""
        self._client = client
        self._calls = calls
        self._clock = clock

    def failed(self, call: LeaderCall, error: Exception, relay: Any) -> None:
        """A call to `relay` has failed. It is retried, unless the island has ended: at once if only
        the connection was lost, otherwise after a back-off."""
        client, link = self._client, self._client.link
        disconnected = isinstance(error, ConnectionLost)
        is_new = self._calls.is_new_failure(call)
        self._calls.failed(call, error, self._clock(), pauses=not disconnected)
        fatal = link.end() or (error if isinstance(error, NotAdmitted) else None)
        if fatal is not None:
            client.close(fatal)
        elif isinstance(error, ProcessEnded):
            spawn(in_thread(client.follow))
        elif isinstance(error, ProcessLost | NoQuorum) or RELAY_RESTARTING in str(error):
            # Calls to an earlier relay may fail late, which says nothing about the present one.
            if relay is link.relay:  # another one may reach the island, or a majority
                self.retry_overdue(lost=True)
            if is_new and isinstance(error, NoQuorum):
                self.no_quorum += 1
                if self.no_quorum > 1:
                    client.interrupt(error)
        elif is_new and not disconnected and not isinstance(error, TimedOut | Overloaded):
            log.warning("island %s: %s", link.island, error)

    def retry_overdue(self, lost: bool = False) -> None:
        """Retry the calls that are overdue; or all calls, at once, if the link changes to another
        relay. `lost` says that the present one cannot be reached."""
        calls, now = self._calls, self._clock()
        oldest = min((call.began for call in calls.open), default=now)
        transfer_s = total_transfer_s(calls.open)
        switched = self._client.link.fail_over(max(0.0, now - oldest - transfer_s), lost)
        if switched:
            calls.not_before = 0.0
        for call in list(calls.open) if switched else calls.overdue(now):
            calls.failed(call, TimedOut("no answer"), now, pauses=not switched)
