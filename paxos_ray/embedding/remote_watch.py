"""Carries another process's watches across an orderly restart.

Events are kept only in memory, and the next owner starts from the final checkpoint. A watcher that
has not reached that position would get `EventsGone` even if it had missed nothing. A stopping owner
therefore keeps serving each watcher until it reaches the end of the log.
"""

import threading
from functools import partial
from typing import Any, NamedTuple

from paxos_ray.embedding.server import EmbeddedServer
from paxos_ray.local.server import Done
from paxos_ray.machines.replica.event_buffer import FoundEvents
from paxos_ray.retry import Deadline
from paxos_ray.wire import calls
from paxos_ray.wire.codec import unseal
from paxos_ray.wire.fields import from_fields

_NEXT_POLL_S = 1.0  # an active watcher polls again within this time


class _Poll(NamedTuple):
    watcher: str
    requests: bytes
    done: Done


class RemoteWatch:
    """Serves the long polls for events on one connection, in the event loop."""

    def __init__(self, server: EmbeddedServer) -> None:
        self.caught_up = threading.Event()
        """Set after `finish`, once the watcher has been sent all events."""
        self._server = server
        self._pending: _Poll | None = None
        self._next_poll = Deadline(0.0)
        self._is_finishing = False

    def poll(self, done: Done, watcher: str, requests: bytes, limit_s: float) -> None:
        """Serve one call of `watch`."""
        poll = self._pending = _Poll(watcher, requests, done)
        if not self._is_finishing:
            self._server.ask(*calls.watch(watcher, requests, limit_s), partial(self._respond, poll))
        elif not self.caught_up.is_set():
            self.finish()

    def finish(self) -> None:
        """Respond without waiting from now on, since the log will no longer grow."""
        self._is_finishing = True
        if (poll := self._pending) is not None:
            sealed = self._server.watch(poll.watcher, poll.requests, 0.0)
            self._respond(poll, sealed, None)  # the caller ignores the long poll's late response
            if not any(from_fields(FoundEvents, fields).events for fields in unseal(sealed)):
                self.caught_up.set()
        elif self._next_poll.expired:
            self.caught_up.set()

    def _respond(self, poll: _Poll, result: Any, error: Exception | None) -> None:
        if self._pending is poll:
            self._pending = None
            self._next_poll = Deadline(_NEXT_POLL_S)
        poll.done(result, error)
