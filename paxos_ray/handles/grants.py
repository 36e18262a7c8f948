"""Tracks what each session holds, and tells the holder when it loses something.

This module only observes this process's calls and their responses, so it costs no round trips. For
a holder that passed `on_lost`, `loss_watch` also watches the island.
"""

import asyncio
import os
from collections.abc import Callable
from functools import lru_cache
from math import inf
from typing import Any, Final, NamedTuple

from paxos_ray.client import program_end
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import call_soon, shared_loop
from paxos_ray.client.live_iterator import LONG_S
from paxos_ray.client.response import Response
from paxos_ray.client.session import ClientSession
from paxos_ray.machines.errors import NotHeld
from paxos_ray.machines.operations import Operation, qualified, without_key
from paxos_ray.machines.standard.base import declaration_of, imported_kinds
from paxos_ray.machines.standard.roles import Action
from paxos_ray.system import real_time
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import OutcomeUnknown

WARN_AFTER: Final = 0.8
"""When to call `on_lost` if there is no renewal, as a fraction of the lease or session lifetime.

The remainder allows for clock drift, and gives the holder time to stop.
"""

EXPIRED: Final = "its lease expired"
REVOKED: Final = "it was revoked"
SESSION_ENDED: Final = "its session ended"
OBJECT_RETIRED: Final = "it was retired"
UNEXPLAINED: Final = "its lease or session ended, or it was revoked"

_UNTRACKED: Final = Action.WRITE, Action.MANAGE, Action.USE


@lru_cache(maxsize=4_096)
def affects_grant(method: str) -> bool:
    """Return whether the method's calls need a `GrantCall`."""
    role, machine, _ = declaration_of(method)
    return machine is not None and machine.grant_noun is not None and role.action not in _UNTRACKED


class GrantId(NamedTuple):
    """Identifies a grant. `number` is its token, term or delivery number."""

    kind: str
    name: str
    number: int

    def call(self, method: str, *arguments: Any) -> Operation:
        """Return the operation that calls one of the object's methods for this grant."""
        return self.name, qualified(self.kind, method), (self.number, *arguments)


class Lease(NamedTuple):
    """A lease on this process's clock. A grant without a lease has an infinite one."""

    began: float
    length_s: float

    @classmethod
    def starting_now(cls, lease_ms: int | None) -> Lease:
        """Return the lease of a call that is about to be sent."""
        if lease_ms is None or lease_ms >= 1_000 * LONG_S:  # it may not even fit in a float
            return cls(real_time.monotonic(), inf)
        return cls(real_time.monotonic(), lease_ms / 1_000)

    def left_s(self, fraction: float) -> float:
        """Return the time until this fraction of the lease has passed."""
        return self.began + fraction * self.length_s - real_time.monotonic()


class Grant:
    """A lock, permit, leadership or queue item that a session holds or is waiting for."""

    def __init__(self, client: Client, session: ClientSession, id: GrantId, lease: Lease) -> None:
        self.client = client.core  # a task's own reference would keep its session open
        self.id = id
        self.lease = lease
        self.renewals: dict[GrantCall, Lease] = {}  # unanswered ones, which may shorten the lease
        self.is_waiting = True  # until this process learns of the grant
        self.is_releasing = False
        self.kept_ms: int | None = None  # the length of a lease that is kept alive
        self.renewing: asyncio.Task[Any] | None = None
        self.on_lost: Callable[[], None] | None = None
        self.watch: asyncio.Task[None] | None = None
        self._session = session
        self._timer: asyncio.TimerHandle | None = None
        self._overdue: Lease | None = None  # the kept lease that was last reported as late
        self._was_given_up = False  # whether the holder was told to stop while it may hold this
        self._pid = os.getpid()

    @classmethod
    def track(cls, client: Client, id: GrantId, lease: Lease) -> Grant | None:
        """Return the session's record, creating it if necessary. Returns None without a session."""
        session = client.session
        if session is None:
            return None
        grant = session.grants.setdefault(id, cls(client, session, id, lease))
        assert isinstance(grant, Grant)
        return grant

    @staticmethod
    def find(client: Client, id: GrantId) -> Grant | None:
        """Return the session's record, if any."""
        grant = None if (session := client.session) is None else session.grants.get(id)
        return grant if isinstance(grant, Grant) else None

    @staticmethod
    def of_object(client: Client, name: str) -> list[Grant]:
        """Return the session's records for one object."""
        grants = () if (session := client.session) is None else session.grants.copy().values()
        return [grant for grant in grants if isinstance(grant, Grant) and grant.id.name == name]

    @property
    def is_tracked(self) -> bool:
        """Whether the session still holds or awaits the grant, as far as this process knows."""
        return self._session.grants.get(self.id) is self

    @property
    def is_kept_alive(self) -> bool:
        """Whether the request was made with `keep_alive`."""
        return self.kept_ms is not None

    @property
    def session_ms(self) -> int:
        """How long the grant's session outlives its process's last call."""
        return round(1_000 * self._session.lifetime_s)

    def keep(self, lease_ms: int) -> None:
        """Record that the lease is kept alive, at a length of at most `session_ms`."""
        self.kept_ms = min(lease_ms, self.session_ms)

    def hold(self, lease: Lease) -> None:
        """Record that the session holds the grant with this lease."""
        self.is_waiting = False
        self.lease = lease
        self.reschedule()

    def end_wait(self) -> None:
        """Record that the request was granted at an unknown time, when its lease started."""
        if self.is_waiting:
            self.hold(self.lease._replace(began=real_time.monotonic()))

    def forget(self) -> bool:
        """Stop tracking the grant. Returns True to only one caller."""
        if not self.is_tracked:  # another record may have this ID by now
            return False
        was_tracked = self._session.grants.pop(self.id, None) is not None
        self.reschedule()
        return was_tracked

    def lose(self, reason: str) -> None:
        """Tell the holder that the grant has ended."""
        if self.forget():
            what = "its request for" if self.is_waiting else ""
            self._warn(f"has lost {what}".strip(), reason)
            if self.on_lost is not None:
                call_soon(self._notify)

    def session_ended(self, error: Exception | None) -> None:
        """See `SessionGrant.session_ended`."""
        if os.getpid() != self._pid:
            return  # the parent of this forked process is still the holder
        if self._session.is_closing and self.on_lost is None:
            self.forget()  # as with `ray.shutdown`, this is a release rather than a loss
        elif isinstance(error, OutcomeUnknown):
            self.lose(SESSION_ENDED)
        elif error is None and self.on_lost is not None:  # a thread may still be working
            self.lose("its session ended, because its task returned")
        elif error is None or self.is_waiting:
            self.forget()
        else:
            self.lose(str(error))

    def reschedule(self) -> None:
        """Update the timer and the watch after a change. Safe to call from any thread."""
        has_timer = self.on_lost or self.renewals or self._timer or self.lease.length_s < inf
        if has_timer or self.watch or self.renewing:
            call_soon(self._check)

    def _warn(self, what: str, reason: str) -> None:
        if not program_end.is_ending():
            kind, name, number = self.id
            subject = f"{kind} {name!r} ({imported_kinds[kind].grant_noun} {number})"
            log.warning(
                "island %s: this process %s %s: %s", self.client.island, what, subject, reason
            )

    # -- in the event loop --------------------------------------------------------------------

    def _notify(self) -> None:
        on_lost = self.on_lost
        self.on_lost = None
        if self.watch is not None:
            self.watch.cancel()
        if on_lost is not None and not self.is_releasing and not program_end.is_ending():
            on_lost()

    def _check(self) -> None:
        """Warn the holder if the island may give the grant away, or else set the timer."""
        if self._timer is not None:
            self._timer.cancel()
        if not self.is_tracked:
            for task in filter(None, (self.watch, self.renewing)):
                task.cancel()
            return
        if self.is_waiting or self.is_releasing or not self.client.link.has_real_time:
            return
        loop, session = shared_loop(), self._session
        # A holder without a callback cannot react, so an early warning would only be noise.
        fraction = 1.0 if self.on_lost is None else WARN_AFTER
        leases = (self.lease, *self.renewals.copy().values())
        lease_left_s = min(lease.left_s(fraction) for lease in leases)
        session_left_s = inf
        if self.on_lost is not None:
            session_left_s = session.renewed_at + fraction * session.lifetime_s - loop.time()
        left_s = min(lease_left_s, session_left_s)
        if left_s > 0:
            self._timer = loop.call_later(left_s, self._check) if left_s < inf else None
        elif self.on_lost is None:
            # If the grant has survived, a renewal tracks it again. Ours need this record.
            is_news = self._overdue != self.lease if self.is_kept_alive else self.forget()
            self._overdue = self.lease
            if is_news:
                self._warn("has probably lost", "its lease was not renewed in time")
        else:
            what = "lease" if lease_left_s <= 0 else "session"
            self._warn("may lose or have lost", f"its {what} was not renewed in time")
            self._was_given_up = True
            self._notify()
            self._check()

    def note_survival(self) -> None:
        """After an automatic renewal, remind a holder that was told to stop to release it."""
        if self._was_given_up and self.is_tracked and not self.is_releasing:
            self._was_given_up = False
            self._warn("still holds", "its lease survived, and is renewed until you release it")


class GrantCall:
    """A call to a method for which `affects_grant` is true.

    Create it before sending the call: a lease counts from then, and the event of a release must not
    be mistaken for a revocation.
    """

    def __init__(self, client: Client, operation: Operation) -> None:
        self._client = client.core
        self._name, self._method, self._arguments = without_key(operation)
        declaration = declaration_of(self._method)
        self._action = declaration.role.action
        lease = declaration.role.lease
        lease_ms = None if lease is None else declaration.named(self._arguments).get(lease)
        self._lease = Lease.starting_now(lease_ms)
        self._renewed = self._find() if self._action is Action.RENEW else None
        if self._action is Action.RELEASE and (grant := self._find()) is not None:
            grant.is_releasing = True

    def follow(self, response: Response[Any]) -> None:
        """Update the session's grants when the call's response arrives."""
        if (grant := self._renewed) is not None:
            grant.renewals[self] = self._lease
            grant.reschedule()
        self._wait_for(response)

    def abandon(self) -> None:
        """Record that the call had no effect, so that the holder is still told of a loss."""
        if self._action is Action.REQUEST or (grant := self._find()) is None:
            return
        grant.renewals.pop(self, None)
        if self._action is Action.RELEASE:
            grant.is_releasing = False
        grant.reschedule()

    def _wait_for(self, response: Response[Any]) -> None:
        if not response.done():  # an interruption also calls the callback, and removes it
            response.when_done(lambda: self._wait_for(response))
        elif response.error is None:
            self._succeeded(response.result())
        elif self._action is not Action.REQUEST:
            self._failed(response.error)

    def _succeeded(self, result: Any) -> None:
        action = self._action
        if action is Action.REQUEST:
            is_granted, number, *_ = result
            if number is not None:
                earlier = Grant.find(self._client, self._id(number))
                if earlier is not None and earlier.is_kept_alive:  # its numbers have started over
                    earlier.lose(OBJECT_RETIRED)
            grant = None if number is None else self._track(number)
            if grant is not None and is_granted:
                grant.hold(self._lease)
        elif action is Action.RENEW:
            renewed = self._renewed
            if renewed is not None and renewed.is_releasing and not renewed.is_tracked:
                return  # another thread has released it since
            if (grant := self._track(self._arguments[0])) is not None:
                grant.renewals.pop(self, None)
                grant.hold(self._lease)
        elif (grant := self._find()) is None:
            pass
        elif action is Action.RELEASE or result in ("cancelled", "passed"):
            grant.forget()
        elif action is Action.REVOKE:
            if result:
                grant.lose(REVOKED)
        elif result == "gone":
            grant.lose(UNEXPLAINED)
        else:
            grant.end_wait()

    def _failed(self, error: Exception) -> None:
        grant = self._find()
        if grant is not None and isinstance(error, NotHeld) and not grant.is_waiting:
            grant.lose(UNEXPLAINED)
        else:
            self.abandon()

    def _id(self, number: int) -> GrantId:
        return GrantId(self._method.partition(".")[0], self._name, number)

    def _find(self) -> Grant | None:
        return Grant.find(self._client, self._id(self._arguments[0]))

    def _track(self, number: int) -> Grant | None:
        return Grant.track(self._client, self._id(number), self._lease)
