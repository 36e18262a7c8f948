"""The replicated rate limiter: for each key, at most `rate` units in any window of one period.

The bound must hold for the times at which callers *receive* their grants. A failover can delay a
response by seconds, and a period that began at the commit would then end too early. A request
therefore goes through these stages:

1. *Waiting.* Each key's requests are served strictly in order.
2. *Offered.* The amount is reserved, but the caller must `claim` it first. It may have died in the
   wait queue, so the amount is returned if the session ends or the offer lapses (see `offers`).
3. *Claimed.* The caller may have received the grant, so the amount stays reserved for as long as it
   takes to find out. A request that does not have to wait starts here.
4. *Used.* The caller reported that it received the grant, or its session ended. The amount counts
   for one period from now, by the same rules as the starts of a `Limit`.

A caller of `await_offer` promises not to use a grant that arrives more than `claim_ms` after it
sent its latest claim. The grant therefore counts as used after that time, in case it has died.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import islice
from math import ceil
from sys import maxsize
from typing import Any, Final, NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import ConfiguredOtherwise, InvalidArguments
from paxos_ray.machines.level import Feature
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import (
    MAX_ENDED_PER_ENTRY,
    BySession,
    Standard,
    first,
    natural,
    session_of,
)
from paxos_ray.machines.standard.leases import CANCELLED, GONE, GRANTED, WAITING
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.standard.method_spec import since as since_level
from paxos_ray.machines.standard.offers import PASSED, Offers, earliest
from paxos_ray.machines.standard.rate_clock import (
    MAX_PERIOD_S,
    MIN_PERIOD_S,
    RateClock,
    row_ms,
)
from paxos_ray.machines.values.argument_kinds import (
    FLAG,
    NATURAL,
    POSITIVE,
    TEXT,
    ArgumentKind,
    maybe,
)
from paxos_ray.machines.values.checks import Duration, seconds
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows
from paxos_ray.machines.values.reprs import describe_number

OFFERED: Final = "offered"
CLAIMED: Final = "claimed"

_PERIOD: Final = ArgumentKind(
    "a number of seconds, from 1 ms to 366 days",
    lambda value: type(value) in (int, float) and MIN_PERIOD_S <= value <= MAX_PERIOD_S,
)


class Request(NamedTuple):
    """A request that has not been used yet. Its `stage` is `WAITING`, `OFFERED` or `CLAIMED`."""

    session: tuple[int, ...]
    key: str
    amount: int
    stage: str


class Usage(NamedTuple):
    """One key's total amounts. `counted` includes everything that is offered, claimed or used."""

    counted: int = 0
    waiting: int = 0


class RateLimiter(Standard):
    """A quota that refills over time, with a separate allowance and wait queue for each key.

    Publishes `(event, ticket)`, keyed by the ticket, when a request leaves the wait queue. `event`
    is `granted`, `cancelled`, `passed` or `ended` (for a session). `("resized", rate, period_s)`
    has no key.
    """

    __slots__ = (
        *("_by_time", "_clock", "_last", "_owned", "_period_ms", "_queues", "_rate", "_requests"),
        *("_claims", "_offers", "_usage", "_uses"),
    )

    kind = "rate_limiter"
    since = Feature.RATE_LIMITERS

    def __init__(self) -> None:
        self._rate = 0  # until it is configured
        self._period_ms = 0
        self._last = 0  # the highest ticket so far
        self._clock = RateClock()
        self._requests: Pages[int, Fields] = Pages()  # plain `Request`s by ticket
        self._uses: Pages[tuple[str, int], Fields] = Pages()  # `(amount,)` by key and clock time
        self._offers = Offers()
        self._claims = Offers()  # the claimed requests that count as used if no report comes
        # The rest are indexes, which snapshots omit.
        self._usage: Pages[str, Usage] = Pages()
        self._queues: Pages[tuple[str, int], None] = Pages()  # (key, ticket)
        self._by_time: Pages[tuple[int, str], None] = Pages()  # the keys of `_uses`, reversed
        self._owned = BySession()

    @change(roles.CONFIGURE, rate=POSITIVE, period_s=_PERIOD)
    def configure(self, context: Context, rate: int, period_s: Duration) -> bool:
        """Set the rate, unless it is already configured.

        Each client can call this method to assert the rate that it expects.

        Args:
            rate: The total amount to grant for each key in any window of `period_s`.
            period_s: The length of the window, in seconds, from 1 ms to 366 days.

        Returns:
            True if the rate was set, or False if it was already set to these values.

        Raises:
            ConfiguredOtherwise: The rate or the period was already set to a different value.
        """
        if not self._rate:
            self.resize(context, rate, period_s)
            return True
        if (rate, _in_ms(period_s)) != (self._rate, self._period_ms):
            raise ConfiguredOtherwise(
                f"the rate is {_describe(self._rate, self._period_ms)}, not "
                f"{_describe(rate, _in_ms(period_s))}: omit the rate to use the current one, or "
                "call resize to change it"
            )
        return False

    @change(roles.MANAGE, rate=POSITIVE, period_s=_PERIOD)
    def resize(self, context: Context, rate: int, period_s: Duration) -> tuple[int, float] | None:
        """Change the rate and return the previous `limit`.

        Grants that still count do so toward the new rate and period. A waiting request that exceeds
        the new rate fails.

        Args:
            rate: The total amount to grant for each key in any window of `period_s`.
            period_s: The length of the window, in seconds, from 1 ms to 366 days.
        """
        before = self.limit()
        self._rate = rate
        self._period_ms = _in_ms(period_s)
        if self.limit() != before:
            context.publish(("resized", rate, self._period_ms / 1000))
            waiters = list(self._queues)
            for _, ticket in waiters:
                if self._request(ticket).amount > rate:
                    self._end(context, ticket, CANCELLED)
            for key in dict.fromkeys(key for key, _ in waiters):
                self._serve(context, key)
        return before

    @change(roles.MANAGE, amount=POSITIVE, key=TEXT, wait=FLAG)
    def acquire(
        self, context: Context, amount: int = 1, key: str = "", wait: bool = True
    ) -> tuple[bool, int | None, int | None]:
        """Request an amount without waiting for the grant.

        Returns:
            `(True, ticket, None)` if the request is claimed, `(False, ticket, None)` if it is
            waiting, or `(False, None, delay_ms)` if it would have to wait and `wait` is False.

        Raises:
            InvalidArguments: `amount` exceeds the rate, or no rate is configured.
        """
        if not self._rate:
            raise InvalidArguments(
                "the rate limiter has no rate: pass one to island.rate_limiter, or call configure"
            )
        if amount > self._rate:
            raise InvalidArguments(
                f"{describe_number(amount)} exceeds the rate of "
                f"{_describe(self._rate, self._period_ms)}: split the request or raise the rate"
            )
        is_granted = amount <= self.available(key)
        if not is_granted and not wait:
            return False, None, self.estimate(context, amount, key)
        self._last += 1
        stage = CLAIMED if is_granted else WAITING
        self._add(self._last, Request(tuple(context.session), key, amount, stage))
        return is_granted, self._last, None

    @since_level(Feature.LAPSING_OFFERS)
    @change(roles.MANAGE, claim_ms=POSITIVE, amount=POSITIVE, key=TEXT)
    def await_offer(
        self, context: Context, claim_ms: int, amount: int = 1, key: str = ""
    ) -> tuple[bool, int | None, int | None]:
        """Request an amount. The request is passed over unless it claims within `claim_ms`."""
        is_granted, ticket, delay_ms = self.acquire(context, amount, key)
        assert ticket is not None
        if is_granted:
            self._await_report(context, ticket, claim_ms)
        else:
            self._offers.expect(ticket, claim_ms)
        return is_granted, ticket, delay_ms

    @change(roles.MANAGE, amount=POSITIVE, key=TEXT)
    def estimate(self, context: Context, amount: int, key: str) -> int:
        """Return the earliest time at which a new request could be granted, in ms from now.

        This changes nothing, but a query does not know the time.
        """
        if not self._rate:
            return 0
        usage = self._usage_of(key)
        # Each unit of the rate serves one unit of the wait queue per period.
        periods, unit = divmod(usage.waiting + amount - 1, self._rate)
        excess = usage.counted + unit + 1 - self._rate
        now_ms = self._clock.time_at(context.stamp)
        delay_ms = 0
        for (_, time_ms), (used,) in self._uses.items((key, 0), (key, maxsize)):
            if excess <= 0:
                break
            excess -= used
            delay_ms = max(0, time_ms + self._lifetime_ms - now_ms)
        if excess > 0:  # the rest has not been reported yet
            delay_ms = self._lifetime_ms
        return delay_ms + periods * self._lifetime_ms

    @change(roles.USE, ticket=NATURAL)
    def claim(self, context: Context, ticket: int) -> str:
        """Claim a grant and return `"granted"`. If there is no grant, behave like `cancel`."""
        request = self._own_request(context, ticket)
        if request is None or request.stage == WAITING:
            return self.cancel(context, ticket)
        self._requests[ticket] = tuple(request._replace(stage=CLAIMED))
        if claim_ms := self._offers.forget(ticket) or self._claims.forget(ticket):
            self._await_report(context, ticket, claim_ms)
        return GRANTED

    @change(roles.USE, ticket=NATURAL)
    def report(self, context: Context, ticket: int) -> None:
        """Start the period of a claimed grant, which the caller has now received."""
        request = self._own_request(context, ticket)
        if request is not None and request.stage == CLAIMED:
            self._use(context, ticket)

    @change(replace(roles.USE, is_cleanup=True), ticket=NATURAL)
    def cancel(self, context: Context, ticket: int) -> str:
        """Withdraw one of this session's requests before it is used. `acquire` does this for you.

        Args:
            ticket: The request's ticket.

        Returns:
            `"cancelled"`, or `"gone"` if the session has no such request.
        """
        request = self._own_request(context, ticket)
        if request is None:
            return GONE
        self._end(context, ticket, CANCELLED)
        self._serve(context, request.key)
        return CANCELLED

    @query()
    def limit(self) -> tuple[int, float] | None:
        """Return `(rate, period_s)`, or None if no rate is configured."""
        return (self._rate, self._period_ms / 1000) if self._rate else None

    @query(key=TEXT)
    def available(self, key: str = "") -> int:
        """Return the largest amount that would be granted immediately, which is 0 if others wait.

        Args:
            key: The key whose quota to read. Defaults to the quota of requests without a key.
        """
        usage = self._usage_of(key)
        return 0 if usage.waiting else max(0, self._rate - usage.counted)

    @query(most=maybe(POSITIVE))
    def usage(self, most: int | None = None) -> list[tuple[str, int, int]]:
        """Return `(key, amount that counts toward the rate, amount waiting)` for each active key.

        Args:
            most: Maximum number of keys to return, in sorted order. By default, returns all.
        """
        return [(key, *usage) for key, usage in first(self._usage.items(), most)]

    @query(most=maybe(POSITIVE))
    def waiters(self, most: int | None = None) -> list[tuple[int, str, int, tuple[int, ...]]]:
        """Return `(ticket, key, amount, session)` for each waiting request, by key and in order.

        Args:
            most: Maximum number of requests to return. By default, returns all of them.
        """
        requests = ((ticket, self._request(ticket)) for _, ticket in first(self._queues, most))
        return [(ticket, each.key, each.amount, each.session) for ticket, each in requests]

    @query(ticket=NATURAL)
    def state(self, ticket: int) -> tuple[str, int]:
        """Return a request's state and the number of requests ahead of it in its key's queue.

        The state is `"waiting"`, `"granted"`, or `"gone"` once it is used or withdrawn.

        Args:
            ticket: The request's ticket.
        """
        if ticket not in self._requests:
            return GONE, 0
        request = self._request(ticket)
        if request.stage != WAITING:
            return GRANTED, 0
        return WAITING, self._queues.count((request.key, 0), (request.key, ticket))

    def session_ended(self, session: Position, context: Context) -> bool:
        """End a session's requests and serve the remaining ones. See `Standard.owned`."""
        keys: dict[str, None] = {}
        for ticket in self._owned.ending(session, context):
            request = self._request(ticket)
            keys[request.key] = None
            if request.stage == CLAIMED:
                self._use(context, ticket)
            else:
                self._end(context, ticket, "ended")
        for key in keys:
            self._serve(context, key)
        return session in self._owned

    def note_clock_jump(self, jump_ms: int, stamp: int) -> None:
        """Let periods elapse during downtime. See `RateClock.after_jump`."""
        self._clock = self._clock.after_jump(jump_ms, stamp)

    def due(self) -> int | None:
        """Return the stamp at which the oldest use stops counting or an offer lapses, or None."""
        lapse = earliest(self._offers.due(), self._claims.due())
        if not self._by_time:
            return lapse
        (time_ms, _), _ = self._by_time.first()
        return earliest(self._clock.stamp_at(time_ms + self._lifetime_ms), lapse)

    def tick(self, context: Context) -> None:
        """End lapsed offers and the uses older than the period, and serve their keys."""
        # Each claim has its own time, since its caller may receive the grant until then.
        for ticket in self._claims.take_lapsed(context.stamp, lambda ticket: (ticket,)):
            self._offers.give_up(self._siblings(ticket), context.stamp)
            self._use(context, ticket)
        passed = self._offers.take_lapsed(context.stamp, self._siblings)
        for key in dict.fromkeys([self._end(context, ticket, PASSED).key for ticket in passed]):
            self._serve(context, key)
        end = self._clock.time_at(context.stamp) - self._lifetime_ms + 1, ""
        for (time_ms, key), _ in list(islice(self._by_time.items(None, end), MAX_ENDED_PER_ENTRY)):
            self._remove_use(key, time_ms)
            self._serve(context, key)

    def snapshot(self) -> Any:
        """Return the rate, period, last ticket, clock, requests, uses and any offers."""
        head = self._rate, self._period_ms, self._last, tuple(self._clock)
        both = self._offers, self._claims
        offers = [each.snapshot() for each in both] if any(both) else []
        return *head, Frozen(self._requests), Frozen(self._uses), *offers

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        rate, period_ms, last, clock, requests, uses, *offers = snapshot
        self._rate = natural(rate)
        self._period_ms = natural(period_ms)
        self._last = natural(last)
        self._clock = RateClock._make(map(natural, clock))
        for ticket, (session, key, amount, stage) in load_rows(requests, 4).items():
            assert natural(ticket) <= last and type(key) is str
            assert stage in (WAITING, OFFERED, CLAIMED)
            self._add(ticket, Request(session_of(session), key, natural(amount), stage))
        for (key, time_ms), (amount,) in load_rows(uses, 1).items():
            assert type(key) is str
            self._add_use(key, natural(time_ms), natural(amount))
        if offers:
            for each, terms in zip((self._offers, self._claims), offers, strict=True):
                each.load(terms, self._requests.__contains__)

    @property
    def _lifetime_ms(self) -> int:
        """How long a use counts. Stamps are rounded down, hence the extra millisecond."""
        return self._period_ms + 1

    def _serve(self, context: Context, key: str) -> None:
        """Make offers to a key's waiting requests in order, while they fit."""
        while (ticket := next(self._waiting_for(key), None)) is not None:
            request = self._request(ticket)
            if self._usage_of(key).counted + request.amount > self._rate:
                return
            del self._queues[key, ticket]
            self._requests[ticket] = tuple(request._replace(stage=OFFERED))
            self._count(key, counted=request.amount, waiting=-request.amount)
            self._offers.make(ticket, context.stamp)
            context.publish((GRANTED, ticket), ticket)

    def _await_report(self, context: Context, ticket: int, claim_ms: int) -> None:
        self._claims.expect(ticket, claim_ms)
        self._claims.make(ticket, context.stamp)

    def _siblings(self, ticket: int) -> Iterable[int]:
        return self._owned.of(self._request(ticket).session)

    def _waiting_for(self, key: str) -> Iterator[int]:
        return (ticket for (_, ticket), _ in self._queues.items((key, 0), (key, maxsize)))

    def _request(self, ticket: int) -> Request:
        return Request._make(self._requests[ticket])

    def _own_request(self, context: Context, ticket: int) -> Request | None:
        request = self._request(ticket) if ticket in self._requests else None
        return request if request and request.session == context.session else None

    def _add(self, ticket: int, request: Request) -> None:
        self._requests[ticket] = tuple(request)
        self._owned.add(request.session, ticket)
        if request.stage == WAITING:
            self._queues[request.key, ticket] = None
            self._count(request.key, waiting=request.amount)
        else:
            self._count(request.key, counted=request.amount)

    def _end(self, context: Context, ticket: int, why: str) -> Request:
        """Remove a request, which then no longer counts."""
        request = Request._make(self._requests.pop(ticket))
        self._owned.remove(request.session, ticket)
        self._claims.forget(ticket)
        self._offers.forget(ticket)
        if request.stage == WAITING:
            del self._queues[request.key, ticket]
            self._count(request.key, waiting=-request.amount)
            context.publish((why, ticket), ticket)
        else:
            self._count(request.key, counted=-request.amount)
        return request

    def _use(self, context: Context, ticket: int) -> None:
        """Turn a claimed request into a use, merging the uses just before it into the same row."""
        _, key, amount, _ = self._end(context, ticket, GONE)
        now_ms = self._clock.time_at(context.stamp)
        start_ms = now_ms - now_ms % row_ms(self._period_ms)
        for (_, time_ms), _ in list(self._uses.items((key, start_ms), (key, maxsize))):
            amount += self._remove_use(key, time_ms)
        self._add_use(key, now_ms, amount)

    def _add_use(self, key: str, time_ms: int, amount: int) -> None:
        self._uses[key, time_ms] = (amount,)
        self._by_time[time_ms, key] = None
        self._count(key, counted=amount)

    def _remove_use(self, key: str, time_ms: int) -> int:
        amount: int = self._uses.pop((key, time_ms))[0]
        del self._by_time[time_ms, key]
        self._count(key, counted=-amount)
        return amount

    def _usage_of(self, key: str) -> Usage:
        usage: Usage = self._usage.get(key, Usage())
        return usage

    def _count(self, key: str, counted: int = 0, waiting: int = 0) -> None:
        """Add to a key's totals. An idle key takes no space."""
        before = self._usage_of(key)
        usage = Usage(before.counted + counted, before.waiting + waiting)
        if any(usage):
            self._usage[key] = usage
        else:
            self._usage.pop(key, None)


def _in_ms(period_s: Duration) -> int:
    """Round up, so that the limiter is never more permissive than it was asked to be."""
    return ceil(round(1000 * seconds("period_s", period_s), 3))


def _describe(rate: int, period_ms: int) -> str:
    return f"{describe_number(rate)} per {period_ms / 1000:.12g} s"
