"""Chooses the relay that a client calls: the coordinator, or its deputy while the coordinator is
away.

When an actor that it will restart has died, Ray tells callers only after a second or more. So if
calls are unanswered, the client checks whether the relay answers at all, and if not, changes to the
other. Calls may then arrive at both relays, which sessions make safe.
"""

from __future__ import annotations

import threading
import time
from concurrent.futures import Future
from typing import Any

import ray
from ray.exceptions import RayError

from paxos_ray.transport.lookup import holds_name
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import named
from paxos_ray.wire.errors import RayNotInitialised
from paxos_ray.wire.settings import DEPUTY

SILENCE_S = 0.25
"""A call unanswered for this time, in seconds, triggers a check of the relay, repeated at this
interval."""

PATIENCE_S = 0.3
"""How soon a live relay answers a check, in seconds."""

DEPUTY_S = 2.0
"""A deputy that does not answer for this time, in seconds, which includes an election, may be away
too."""

SEEK_S = 2.0
"""How often Ray is asked for the deputy until it is known, in seconds. This is done in advance, as
Ray's control service may be away when the deputy is needed."""


class Failover:
    """Used by one thread, except for `relay`, which any thread may read."""

    def __init__(self, island: str, coordinator: Any) -> None:
        self.coordinator = coordinator
        self.relay = coordinator
        self._island = island
        self.deputy: Any = None
        """The deputy, once it is known."""
        self._doubtful = False  # the known deputy did not help: there may be a new one
        self._finding: threading.Thread | None = None
        self._sought_at = float("-inf")
        self._asked: Future[Any] | None = None
        self._asked_at = 0.0
        self._heard_at = 0.0

    def look(self, silent_s: float, lost: bool) -> bool:
        """Decide which relay to use. `silent_s` is how long the oldest call has been unanswered,
        and `lost` whether Ray reported the relay as unreachable. Returns whether the calls in
        progress must be repeated at the new relay."""
        try:
            return self._look(silent_s, lost)
        except RayNotInitialised:
            return False  # no relay can be called any more

    def _look(self, silent_s: float, lost: bool) -> bool:
        now = time.monotonic()
        if (self.deputy is None or self._doubtful) and now - self._sought_at >= SEEK_S:
            self._seek(now)
        if self.relay is not self.coordinator:
            lost = lost or silent_s >= DEPUTY_S
            self._doubtful = self._doubtful or lost
            if lost or self._is_there(now):
                self.relay = self.coordinator
            elif now - self._asked_at >= PATIENCE_S:
                self._asked = None  # the check may have been lost in the network
            return lost
        if silent_s < SILENCE_S and not lost:
            self._asked = None
            return False
        if not lost:
            there = self._is_there(now)
            if there or (there is None and now - self._asked_at < PATIENCE_S):
                return False
        self._asked = None
        if self.deputy is None:  # the next look may know it
            self._seek(now)
            return False
        self.relay = self.deputy
        return True

    def _is_there(self, now: float) -> bool | None:
        """Whether the coordinator answers; None if that is not known yet. Sends it a check."""
        if self._asked is None:
            if now - self._heard_at < SILENCE_S:
                return True
            self._asked, self._asked_at = self.coordinator.alive.remote().future(), now
        if not self._asked.done():
            return None
        there = self._asked.exception() is None
        self._asked = None
        if there:
            self._heard_at = now
        return there

    def _seek(self, now: float) -> None:
        """Ask Ray for the deputy in a background thread: Ray's control service may be silent, too,
        and must not keep the client from calling a live coordinator."""
        self._sought_at = now
        if self._finding is None or not self._finding.is_alive():
            name = f"paxos_ray client of {self._island}: deputy"
            self._finding = threading.Thread(target=self._look_up, name=name, daemon=True)
            self._finding.start()

    def _look_up(self) -> None:
        try:
            found = Peer(named(DEPUTY, self._island), self.coordinator.credentials)
            if not holds_name(self._island, self.coordinator):
                return  # it may belong to another island that has the name now
            # Ray looks up an actor's address at its first call, so make one now.
            found.known.remote().future().add_done_callback(lambda known: known.exception())
            self.deputy, self._doubtful = found, False
        except (ValueError, RayError, OSError, RuntimeError):
            pass
        except Exception:
            if ray.is_initialized():  # otherwise Ray was shut down in the meantime
                raise
