"""Chooses a client's relay: the coordinator, or a deputy as a fallback.

When a restartable actor dies, Ray takes a second or more to notify callers. So when calls go
unanswered, the client checks whether the relay responds at all, and fails over to the next one if
it does not. Every switch resends the pending calls. They may then reach several relays, which is
safe because of sessions.

On an overloaded machine, all relays are slow and every failover adds to their load. The timeouts
therefore double after each round of failovers that did not help, until calls are fast again. If a
relay's process has exited, the client still fails over immediately.
"""

import asyncio
import math
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import Any

import ray
from ray.exceptions import RayError

from paxos_ray.client.interfaces import CallFailed, NoAnswer, ProcessEnded, ProcessLost
from paxos_ray.core.patience import Patience
from paxos_ray.retry import Deadline
from paxos_ray.transport.lookup import holds_name
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import find_named
from paxos_ray.transport.ray_internals import actor_id
from paxos_ray.transport.rpc import translate_error
from paxos_ray.wire.calls import Call
from paxos_ray.wire.errors import NotAdmitted, PaxosError, RayNotInitialised
from paxos_ray.wire.requests import REQUEST, AskDeputy, ReportDeputy, Request
from paxos_ray.wire.settings import DEPUTIES, DEPUTY

CHECK_AFTER_S = 0.25
"""How long a call can be pending before the relay is checked, and the interval between checks."""

CHECK_TIMEOUT_S = 0.3
"""A live relay responds to a check within this time."""

DEPUTY_TIMEOUT_S = 2.0
"""How long a deputy can be silent before it is suspected too. Allows time for an election."""

CALM_S = 10.0
"""The timeouts return to normal once no call has needed a check for this long."""

LOOKUP_INTERVAL_S = 2.0
"""How often to look up the deputies in Ray until the first is found, and while one is in use.

The lookup happens in advance because Ray's control service may be down when a deputy is needed.
"""

REFRESH_INTERVAL_S = 30.0
"""How often to look them up otherwise, if the relays are on several nodes."""

QUICK_LOOKUPS = 40
QUICK_LOOKUP_INTERVAL_S = 0.25
"""The first lookups are more frequent, because a new island's deputy appears within seconds."""

ASK_DEPUTY_AFTER_S = 0.75
"""How long the coordinator has to respond alone. This exceeds its long poll for progress."""

_TURN_S = 0.25  # after that, the caller waits for each relay in turn
_DEPUTY_TIMEOUT_S = 2.0  # if the call to the coordinator has already failed

_ResultOf = Callable[[Any, float], Any]


class Failover:
    """Selects one client's relay. Not thread-safe, but any thread may read its attributes."""

    def __init__(self, island: str, coordinator: Any) -> None:
        self.coordinator = coordinator
        self.relay = coordinator
        self._island = island
        self.deputies: Mapping[str, Any] = {}
        """The known deputies by name, in the order to try them. Replaced, and never modified."""
        self._is_deputy_suspected = False  # a known deputy did not help: there may be a new one
        self._deputy_name = ""  # the name of `relay`, if that is a deputy
        self._lookup_thread: threading.Thread | None = None
        self._looked_up_at = float("-inf")
        self._lookups = 0
        self._check: Future[Any] | None = None
        self._checked_at = 0.0
        self._answered_at = 0.0
        self._patience = Patience(DEPUTY_TIMEOUT_S)
        self._stalled_at = 0.0
        self._coordinator_lost = False  # whether the failover was due to a loss rather than silence

    @property
    def deputy(self) -> Any:
        """The first deputy, or None until it is known."""
        return self.deputies.get(DEPUTY)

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
        if deputy in self.deputies.values():
            self._is_deputy_suspected = True
            self._start_lookup(time.monotonic())

    def look_for_deputy(self) -> None:
        """Start a lookup of the deputies, unless one has just started. Any thread may call this."""
        now = time.monotonic()
        if not self.deputies or now - self._looked_up_at >= QUICK_LOOKUP_INTERVAL_S:
            self._start_lookup(now)

    def _choose_relay(self, silent_s: float, lost: bool) -> bool:
        now = time.monotonic()
        if now - self._looked_up_at >= self._lookup_interval_s():
            self._start_lookup(now)
        if silent_s >= CHECK_AFTER_S:
            self._stalled_at = now
        elif now - self._stalled_at >= CALM_S:
            self._patience.stretch = 1  # an outage must not slow down the next failover
        if self.relay is not self.coordinator:
            return self._leave_deputy(silent_s, lost, now)
        if silent_s < CHECK_AFTER_S and not lost:
            self._check = None
            return False
        if not lost:
            alive = self._coordinator_answers(now)
            if alive or (alive is None and now - self._checked_at < self._check_timeout_s):
                return False
        self._check = None
        self.look_for_deputy()  # a deputy may have been started or replaced
        if not self._use_deputy_after(""):
            return False
        self._coordinator_lost = lost
        self._answered_at = 0.0
        return True

    @property
    def _check_timeout_s(self) -> float:
        return CHECK_TIMEOUT_S * self._patience.stretch

    def _leave_deputy(self, silent_s: float, lost: bool, now: float) -> bool:
        """Switch to another relay if the deputy has failed or the coordinator is back."""
        is_overdue = silent_s >= DEPUTY_TIMEOUT_S * self._patience.stretch
        successor = self.deputies.get(self._deputy_name, self.relay)
        if successor is not self.relay:
            self.relay = successor
            return True
        if lost or is_overdue:
            self._is_deputy_suspected = True
            if self._use_deputy_after(self._deputy_name):
                return True
        elif not self._coordinator_answers(now):
            if now - self._checked_at >= self._check_timeout_s:
                self._check = None  # the check may have been lost in the network
            return False
        self.relay = self.coordinator
        if is_overdue or not self._coordinator_lost:
            self._patience.failed(now)
        return True

    def _use_deputy_after(self, name: str) -> bool:
        """Switch to the next known deputy, and return whether there is one. Names sort in order."""
        for other, deputy in self.deputies.items():
            if other > name:
                self._deputy_name = other
                self.relay = deputy
                return True
        return False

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

    def _lookup_interval_s(self) -> float:
        deputy = self.deputy
        if deputy is None and self._lookups <= QUICK_LOOKUPS:
            return QUICK_LOOKUP_INTERVAL_S
        if deputy is None or self._is_deputy_suspected or self.relay is not self.coordinator:
            return LOOKUP_INTERVAL_S
        near, far = self.coordinator.line, deputy.line
        is_together = near is not None and far is not None and near.address[0] == far.address[0]
        return math.inf if is_together else REFRESH_INTERVAL_S

    def _start_lookup(self, now: float) -> None:
        """Look up the deputies in a background thread.

        Ray's control service may be unresponsive too, which must not keep the client from calling a
        live coordinator.
        """
        self._lookups += 1
        self._looked_up_at = now
        if self._lookup_thread is None or not self._lookup_thread.is_alive():
            name = f"paxos_ray client of {self._island}: deputy"
            self._lookup_thread = threading.Thread(target=self._find_deputy, name=name, daemon=True)
            self._lookup_thread.start()

    def _find_deputy(self) -> None:
        try:
            found = {name: find_named(name, self._island) for name in DEPUTIES}
            actors = {name: actor for name, actor in found.items() if actor is not None}
            # The deputies may belong to another island that has taken the name.
            if actors and holds_name(self._island, self.coordinator):
                self.deputies = {name: self._peer(name, actor) for name, actor in actors.items()}
                self._is_deputy_suspected = False
        except ValueError, RayError, OSError, RuntimeError:
            pass
        except Exception:
            if ray.is_initialized():  # otherwise Ray was shut down in the meantime
                raise

    def _peer(self, name: str, actor: Any) -> Any:
        """Return a peer for a deputy, keeping the known one and its line for the same actor."""
        known = self.deputies.get(name)
        if known is not None and actor_id(known) == actor_id(actor):
            return known
        deputy = Peer(actor, self.coordinator.credentials)
        # Ray resolves an actor's address on the first call, so make one now.
        deputy.request(ReportDeputy()).ignore()
        return deputy


class Query:
    """A pending query to the coordinator, or to a deputy while that is lost. See `Link.query`.

    A deputy that does not act for the coordinator answers only the queries that reads, writes and
    the status depend on (see `AskDeputy`). For the others, a client that merely has a bad
    connection to the coordinator keeps waiting for it.
    """

    def __init__(self, failover: Failover, query: Call[Any] | Request[Any]) -> None:
        self._failover = failover
        self._deputy_calls: dict[Any, Any] = {}  # by deputy
        coordinator = failover.coordinator
        if isinstance(query, Call):
            self._call = getattr(coordinator, query.method).remote(*query.arguments)
            self._for_deputy = AskDeputy(method=query.method, arguments=query.arguments)
        else:
            self._call = coordinator.request(query)
            self._for_deputy = AskDeputy(method=REQUEST, arguments=tuple(query.plain()))

    def get(self, timeout: float | None = None) -> Any:
        """See `PendingCall.get`."""
        return self._result(lambda call, limit_s: call.get(limit_s), Deadline(timeout))

    def wait(self, timeout_s: float | None = None) -> Any:
        """See `PendingCall.wait`."""
        return self._result(lambda call, limit_s: call.wait(limit_s), Deadline(timeout_s))

    def _result(self, result_of: _ResultOf, deadline: Deadline) -> Any:
        has_failed_over = self._failover.relay is not self._failover.coordinator
        wait_s = 0.0 if has_failed_over else ASK_DEPUTY_AFTER_S
        while True:
            try:
                return result_of(self._call, deadline.left_s(at_most=wait_s))
            except ProcessEnded:
                raise
            except (NoAnswer, ProcessLost) as error:
                is_pending = isinstance(error, NoAnswer)
                limit_s = deadline.left_s(at_most=_TURN_S if is_pending else _DEPUTY_TIMEOUT_S)
                if (answer := self._ask_deputy(result_of, limit_s)) is not None:
                    return answer
                if deadline.expired or not is_pending:
                    raise
            wait_s = _TURN_S

    def _ask_deputy(self, result_of: _ResultOf, limit_s: float) -> Any:
        """Return a deputy's answer, or None if none has one within `limit_s` seconds."""
        deputies, calls = self._failover.deputies.values(), self._deputy_calls
        self._failover.look_for_deputy()  # one may have been started or replaced
        for deputy in deputies:
            calls[deputy] = calls.get(deputy) or deputy.request(self._for_deputy)
        for deputy in deputies:
            try:
                if (answer := result_of(calls[deputy], limit_s / len(deputies))) is not None:
                    return answer
            except NoAnswer:
                continue
            except CallFailed, NotAdmitted:
                pass  # only the coordinator's errors count
            del calls[deputy]
        return None


async def answer_of_deputy(failover: Failover, query: AskDeputy, limit_s: float) -> Any:
    """Ask only the deputies, from an event loop. See `Link.ask_deputy`."""

    async def ask(deputy: Any) -> Any:
        try:
            return await deputy.request(query)
        except (RayError, PaxosError) as error:  # only the coordinator's errors count
            if isinstance(translate_error(error), ProcessEnded):
                failover.on_deputy_ended(deputy)
            return None

    failover.look_for_deputy()
    calls = [asyncio.ensure_future(ask(deputy)) for deputy in failover.deputies.values()]
    try:
        for call in asyncio.as_completed(calls, timeout=limit_s):
            if (answer := await call) is not None:
                return answer
    except TimeoutError:
        pass
    finally:
        for pending in calls:
            pending.cancel()
    return None
