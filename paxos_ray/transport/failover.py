"""Chooses a client's relay: the coordinator, or the deputy as a fallback.

When a restartable actor dies, Ray takes a second or more to notify callers. So when calls go
unanswered, the client checks whether the relay responds at all, and fails over to the other one if
it does not. Calls may then reach both relays, which is safe because of sessions.

On an overloaded machine, both relays are slow and every failover adds to their load. The timeouts
therefore double after each failover that did not help. If a relay's process has exited, the client
still fails over immediately.
"""

from __future__ import annotations

import threading
import time
from concurrent.futures import Future
from typing import Any

import ray
from ray.exceptions import RayError

from paxos_ray.core.patience import Patience
from paxos_ray.transport.lookup import holds_name
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import named
from paxos_ray.wire.errors import RayNotInitialised
from paxos_ray.wire.requests import ReportDeputy
from paxos_ray.wire.settings import DEPUTY

CHECK_AFTER_S = 0.25
"""How long a call can be pending before the relay is checked, and the interval between checks."""

CHECK_TIMEOUT_S = 0.3
"""A live relay responds to a check within this time."""

DEPUTY_TIMEOUT_S = 2.0
"""How long a deputy can be silent before it is suspected too. Allows time for an election."""

LOOKUP_INTERVAL_S = 2.0
"""How often to look up the deputy in Ray until it is found.

The lookup happens in advance because Ray's control service may be down when the deputy is needed.
"""

QUICK_LOOKUPS = 40
QUICK_LOOKUP_INTERVAL_S = 0.25
"""The first lookups are more frequent, because a new island's deputy appears within seconds."""


class Failover:
    """Selects one client's relay. Not thread-safe, except that any thread may read `relay`."""

    def __init__(self, island: str, coordinator: Any) -> None:
        self.coordinator = coordinator
        self.relay = coordinator
        self._island = island
        self.deputy: Any = None
        """The deputy, once it is known."""
        self._deputy_suspected = False  # the known deputy did not help: there may be a new one
        self._lookup_thread: threading.Thread | None = None
        self._next_lookup_at = float("-inf")
        self._lookups = 0
        self._check: Future[Any] | None = None
        self._checked_at = 0.0
        self._answered_at = 0.0
        self._patience = Patience(DEPUTY_TIMEOUT_S)
        self._coordinator_lost = False  # whether the failover was due to a loss rather than silence

    def choose_relay(self, silent_s: float, lost: bool) -> bool:
        """Decide which relay to use.

        `silent_s` is how long the oldest call has been pending, and `lost` is whether Ray reported
        the relay as unreachable. Returns whether in-flight calls must be resent to the new relay.
        """
        try:
            return self._choose_relay(silent_s, lost)
        except RayNotInitialised:
            return False  # no relay can be called anymore

    def on_deputy_ended(self, deputy: Any) -> None:
        """Look up the successor of a deputy that has exited permanently, before it is needed."""
        if deputy is self.deputy:
            self._deputy_suspected = True
            self._start_lookup(time.monotonic())

    def look_for_deputy(self) -> None:
        """Start a lookup of the deputy, unless one is running. Any thread may call this."""
        self._start_lookup(time.monotonic())

    def _choose_relay(self, silent_s: float, lost: bool) -> bool:
        now = time.monotonic()
        needs_deputy = self.deputy is None or self._deputy_suspected
        if needs_deputy and now >= self._next_lookup_at:
            self._start_lookup(now)
        if silent_s < CHECK_AFTER_S:
            self._patience.succeeded(silent_s, now)
        check_timeout_s = CHECK_TIMEOUT_S * self._patience.stretch
        if self.relay is not self.coordinator:
            is_overdue = silent_s >= DEPUTY_TIMEOUT_S * self._patience.stretch
            lost = lost or is_overdue
            self._deputy_suspected = self._deputy_suspected or lost
            if lost or self._coordinator_answers(now):
                self.relay = self.coordinator
                if is_overdue or not self._coordinator_lost:
                    self._patience.failed(now)
            elif now - self._checked_at >= check_timeout_s:
                self._check = None  # the check may have been lost in the network
            return lost
        if silent_s < CHECK_AFTER_S and not lost:
            self._check = None
            return False
        if not lost:
            alive = self._coordinator_answers(now)
            if alive or (alive is None and now - self._checked_at < check_timeout_s):
                return False
        self._check = None
        if self.deputy is None:  # it may be known by the next call
            self._start_lookup(now)
            return False
        self.relay, self._coordinator_lost = self.deputy, lost
        self._answered_at = 0.0
        return True

    def _coordinator_answers(self, now: float) -> bool | None:
        """Check the coordinator and return whether it responds, or None if not known yet."""
        if self._check is None:
            if now - self._answered_at < CHECK_AFTER_S:
                return True
            self._check, self._checked_at = self.coordinator.alive.remote().future(), now
        if not self._check.done():
            return None
        alive = self._check.exception() is None
        self._check = None
        if alive:
            self._answered_at = now
        return alive

    def _start_lookup(self, now: float) -> None:
        """Look up the deputy in a background thread.

        Ray's control service may be unresponsive too, which must not keep the client from calling a
        live coordinator.
        """
        self._lookups += 1
        is_quick = self.deputy is None and self._lookups <= QUICK_LOOKUPS
        self._next_lookup_at = now + (QUICK_LOOKUP_INTERVAL_S if is_quick else LOOKUP_INTERVAL_S)
        if self._lookup_thread is None or not self._lookup_thread.is_alive():
            name = f"paxos_ray client of {self._island}: deputy"
            self._lookup_thread = threading.Thread(target=self._find_deputy, name=name, daemon=True)
            self._lookup_thread.start()

    def _find_deputy(self) -> None:
        try:
            deputy = Peer(named(DEPUTY, self._island), self.coordinator.credentials)
            if not holds_name(self._island, self.coordinator):
                return  # the deputy may belong to another island that has taken the name
            # Ray resolves an actor's address on the first call, so make one now.
            deputy.request(ReportDeputy()).ignore()
            self.deputy, self._deputy_suspected = deputy, False
        except (ValueError, RayError, OSError, RuntimeError):
            pass
        except Exception:
            if ray.is_initialized():  # otherwise Ray was shut down in the meantime
                raise
