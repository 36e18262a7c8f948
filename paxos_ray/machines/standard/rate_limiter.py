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

A limiter can have several quotas. A request then waits until all of its amounts fit, and goes
through the stages as a whole.
"""

from collections.abc import Container, Iterable, Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from heapq import merge
from itertools import chain, groupby
from sys import maxsize
from typing import Any, Final, NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.core.retirement import EPOCH
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import ConfiguredOtherwise, InvalidArguments, NotHeld
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import unqualified
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import (
    BySession,
    Standard,
    check_quota,
    first,
    natural,
    session_of,
)
from paxos_ray.machines.standard.leases import CANCELLED, GONE, GRANTED, WAITING
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.standard.method_spec import since as since_level
from paxos_ray.machines.standard.offers import PASSED, Offers, earliest
from paxos_ray.machines.standard.rate_arguments import (
    ALL_KEYS,
    AMOUNT,
    KEY,
    OPTIONAL_KEY,
    PAUSE,
    PERIOD,
    RATES,
    UNNAMED,
    Amount,
    Amounts,
    EarlierForms,
    Key,
    Rates,
    as_given,
    by_quota,
    describe_rates,
    in_ms,
    key_in,
    rates_in,
    stored_key,
)
from paxos_ray.machines.standard.rate_clock import ClockJump, RateClock
from paxos_ray.machines.standard.rate_quota import (
    RECEIPT,
    Pauses,
    Quota,
    Receipt,
    Settled,
    Settlement,
)
from paxos_ray.machines.values.argument_kinds import FLAG, NATURAL, POSITIVE, maybe
from paxos_ray.machines.values.checks import Duration
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows
from paxos_ray.machines.values.reprs import describe_key, describe_number

OFFERED: Final = "offered"
CLAIMED: Final = "claimed"

_KEYS_WHEN_FULL: Final = 1_000
"""A full island accepts no new key beyond this many. Part of `Feature.SEVERAL_QUOTAS`."""

_FEEDBACK: Final = replace(roles.MANAGE, is_cleanup=True)
"""Reports what an API has said. Other callers depend on it, even if the actor was erased."""

_UNIX_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Request(NamedTuple):
    """A request that has not been used yet. Its `stage` is `WAITING`, `OFFERED` or `CLAIMED`.

    An integer `amount` belongs to the unnamed quota.
    """

    session: tuple[int, ...]
    key: str
    amount: int | Amounts
    stage: str

    @property
    def amounts(self) -> Amounts:
        """The amount of each quota."""
        return ((UNNAMED, self.amount),) if isinstance(self.amount, int) else self.amount


class RateLimiter(Standard):
    """Quotas that refill over time, with a separate allowance and wait queue for each key.

    Publishes `(event, ticket)`, keyed by the ticket, when a request leaves the wait queue. `event`
    is `granted`, `cancelled`, `passed` or `ended` (for a session). `("resized", rate, period_s)`
    has no key, and contains the arguments of `resize`.
    """

    __slots__ = (
        *("_claims", "_clock", "_created", "_last", "_offers", "_owned", "_pauses", "_queues"),
        *("_quotas", "_requests", "_settled"),
    )

    kind = "rate_limiter"
    since = Feature.RATE_LIMITERS

    def __init__(self) -> None:
        self._quotas: dict[str, Quota] = {}  # empty until it is configured
        self._created = 0, 0  # earlier receipts belong to a retired limiter with the same name
        self._last = 0  # the highest ticket so far
        self._clock = RateClock()
        self._requests: Pages[int, Fields] = Pages()  # plain `Request`s by ticket
        self._offers = Offers()
        self._claims = Offers()  # the claimed requests that count as used if no report comes
        self._pauses = Pauses()
        self._settled = Settled()
        # The rest are indexes, which snapshots omit.
        self._queues: Pages[tuple[str, int], None] = Pages()  # (key, ticket)
        self._owned = BySession()

    def apply(self, method: str, arguments: tuple[Any, ...], context: Context) -> Any:
        """See `Standard.apply`. Earlier levels reject the arguments that they always did."""
        if context.level < Feature.SEVERAL_QUOTAS and method in self._changes:
            if (form := EarlierForms.changes.get(unqualified(method))) is not None:
                form.check(arguments)
        return super().apply(method, arguments, context)

    @change(roles.CONFIGURE, rate=RATES, period_s=maybe(PERIOD))
    def configure(self, context: Context, rate: Rates, period_s: Duration | None = None) -> bool:
        """Set the rate, unless it is already configured.

        Each client can call this method to assert the rate that it expects.

        Args:
            rate: The total amount to grant for each key in any window of `period_s`. For several
                quotas, pass a dict with a `Rate` for each name instead.
            period_s: The length of the window, in seconds, from 1 ms to 366 days.

        Returns:
            True if the rate was set, or False if it was already set to these values.

        Raises:
            ConfiguredOtherwise: The rate or the period was already set to a different value.
        """
        if not self._quotas:
            self.resize(context, rate, period_s)
            return True
        if (rates := rates_in(rate, period_s)) != self._rates():
            raise ConfiguredOtherwise(
                f"the rate is {describe_rates(self._rates())}, not {describe_rates(rates)}: omit "
                "the rate to use the current one, or call resize to change it"
            )
        return False

    @change(roles.MANAGE, rate=RATES, period_s=maybe(PERIOD))
    def resize(self, context: Context, rate: Rates, period_s: Duration | None = None) -> Any:
        """Replace the rate or all of the quotas, and return the previous `limit`.

        Grants that still count do so toward their quota's new rate and period, and a quota with a
        new name starts unused. If a period grows, earlier requests can no longer be refunded. A
        waiting request fails if it exceeds the new rate or needs a quota that was removed.

        Args:
            rate: The total amount to grant for each key in any window of `period_s`. For named
                quotas, pass a dict with a `Rate` for each one that the limiter should have.
            period_s: The length of the window, in seconds, from 1 ms to 366 days.
        """
        before, rates = self.limit(), rates_in(rate, period_s)
        if rates == self._rates():
            return before
        if UNNAMED in rates and self._quotas and UNNAMED not in self._quotas:
            raise InvalidArguments(
                f"the rate limiter has named quotas: pass a dict like {before!r} to resize"
            )
        if not self._quotas and context.level >= Feature.SEVERAL_QUOTAS:
            self._created = context.position.government, context.position.entry
        limit = as_given({name: (rate, ms / 1000) for name, (rate, ms) in rates.items()})
        context.publish(("resized", *(limit if UNNAMED in rates else (limit, None))))
        waiters = list(self._queues)
        if not self._quotas.keys() <= rates.keys():
            self._leave_quotas(context, rates)
        self._quotas = {
            name: self._quotas.get(name) or Quota(*rates[name], self._last) for name in rates
        }
        for name, quota in self._quotas.items():
            if rates[name][1] > quota.period_ms and context.level >= Feature.SEVERAL_QUOTAS:
                quota.after_ticket = self._last
            quota.rate, quota.period_ms = rates[name]
        for _, ticket in list(self._queues):
            if any(amount > rates[name][0] for name, amount in self._request(ticket).amounts):
                self._end(context, ticket, CANCELLED)
        for key in dict.fromkeys(key for key, _ in waiters):
            self._serve(context, key)
        return before

    @change(roles.MANAGE, amount=AMOUNT, key=KEY, wait=FLAG)
    def acquire(
        self, context: Context, amount: Amount = 1, key: Key = "", wait: bool = True
    ) -> tuple[bool, int | None, Any]:
        """Request an amount without waiting for the grant.

        Returns:
            `(True, ticket, receipt)` if the request is claimed, `(False, ticket, None)` if it is
            waiting, or `(False, None, delay_ms)` if it would have to wait and `wait` is False.
            Below `Feature.SEVERAL_QUOTAS`, the receipt is None.

        Raises:
            InvalidArguments: `amount` exceeds the rate, or no rate is configured.
            IslandFull: The key is new, and neither the island nor the limiter has space for it.
        """
        amounts = self._checked(amount)
        stored = self._stored_key(context, key)
        is_granted = not amounts or (self._is_next(stored) and self._fits(stored, amounts))
        if not is_granted and not wait:
            return False, None, self.estimate(context, amount, key)
        if not context.may_grow:
            self._check_space(context, stored)
        self._last += 1
        size = amount if amounts and isinstance(amount, int) else amounts
        request = Request(tuple(context.session), stored, size, CLAIMED if is_granted else WAITING)
        self._add(self._last, request)
        receipt = self._receipt(context, self._last, request) if is_granted else None
        return is_granted, self._last, receipt

    @since_level(Feature.LAPSING_OFFERS)
    @change(roles.MANAGE, claim_ms=POSITIVE, amount=AMOUNT, key=KEY)
    def await_offer(
        self, context: Context, claim_ms: int, amount: Amount = 1, key: Key = ""
    ) -> tuple[bool, int | None, Any]:
        """Request an amount. The request is passed over unless it claims within `claim_ms`."""
        is_granted, ticket, receipt = self.acquire(context, amount, key)
        assert ticket is not None
        if is_granted:
            self._await_report(context, ticket, claim_ms)
        else:
            self._offers.expect(ticket, claim_ms, self._session_of(ticket))
        return is_granted, ticket, receipt

    @change(roles.MANAGE, amount=AMOUNT, key=KEY)
    def estimate(self, context: Context, amount: Amount, key: Key) -> int:
        """Return the earliest time at which a new request could be granted, in ms from now.

        This changes nothing, but a query does not know the time. It assumes no refunds.
        """
        stored, amounts = self._stored_key(context, key), by_quota(amount)
        now_ms = self._clock.time_at(context.stamp)
        pause_ms = max(0, self._pauses.end_ms(stored) - now_ms)
        delays = (
            quota.delay_ms(stored, amounts.get(name, 0), now_ms, pause_ms)
            for name, quota in self._quotas.items()
        )
        return max(delays, default=0)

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

    @since_level(Feature.SEVERAL_QUOTAS)
    @change(roles.USE, ticket=NATURAL)
    def collect(self, context: Context, ticket: int) -> str | Fields | None:
        """Claim a grant and return its receipt. If there is no grant, behave like `cancel`."""
        result = self.claim(context, ticket)
        if result != GRANTED:
            return result
        return self._receipt(context, ticket, self._request(ticket))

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

    @since_level(Feature.SEVERAL_QUOTAS)
    @change(_FEEDBACK, receipt=RECEIPT, used=AMOUNT)
    def settle(self, context: Context, receipt: Fields, used: Amount) -> None:
        """Refund or charge the difference between a grant and what was `used`, at most once.

        Raises:
            NotHeld: The limiter that made the grant was retired.
        """
        ticket, key, amounts, position, claimed_ms = Receipt._make(receipt)
        if not self._quotas or position < self._created:
            raise NotHeld("the rate limiter that made this grant was retired")
        granted = dict(amounts)
        true_amounts = by_quota(used) if used else dict.fromkeys(granted, 0)
        self._check_names(name for name in true_amounts if name not in granted)
        epoch = position[0] // EPOCH  # a restored island reuses the tickets that it lost
        settlement = self._settled.add(epoch, ticket)
        if settlement is Settlement.REPEATED:
            return
        is_current = epoch == context.position.government // EPOCH
        if is_current and ticket in self._requests and self._request(ticket).stage == CLAIMED:
            self._use(context, ticket)  # another process settles it before its report arrives
        may_refund = is_current and settlement is Settlement.FIRST
        now_ms = self._clock.time_at(context.stamp)
        for name, amount in true_amounts.items():
            quota, extra = self._quotas.get(name), amount - granted.get(name, 0)
            if quota is not None and extra > 0:
                quota.use(key, extra, now_ms)
            elif quota is not None and extra and may_refund and ticket > quota.after_ticket:
                quota.refund(key, -extra, claimed_ms, now_ms)
        self._serve(context, key)

    @since_level(Feature.SEVERAL_QUOTAS)
    @change(_FEEDBACK, duration_s=PAUSE, key=OPTIONAL_KEY)
    def pause(self, context: Context, duration_s: Duration, key: Key | None = None) -> None:
        """Stop granting requests from all processes, for example after a `Retry-After` header.

        Waiters keep their order. A grant that is already on its way to a caller stays valid. A
        pause never shortens an earlier one, so use `resume` for that.

        Args:
            duration_s: How long to pause, in seconds, up to 366 days.
            key: The key to pause, where `""` is the default key. By default, pauses all keys.

        Raises:
            InvalidArguments: An argument is invalid, or the limiter has no rate.
            IslandFull: The key is new, and neither the island nor the limiter has space for it.
        """
        self._check_names(())
        stored = ALL_KEYS if key is None else stored_key(key)
        if duration_ms := in_ms(duration_s):
            self._check_space(context, stored)
            end = context.stamp + duration_ms + 1  # stamps are rounded down
            wall_ms = None if context.clock is None else end + context.clock[0]
            self._pauses.extend(stored, self._clock.time_at(end), wall_ms)

    @since_level(Feature.SEVERAL_QUOTAS)
    @change(roles.MANAGE, key=OPTIONAL_KEY)
    def resume(self, context: Context, key: Key | None = None) -> bool:
        """End a pause early, and return whether there was one.

        Args:
            key: The key that was passed to `pause`. By default, ends the pause of all keys.

        Raises:
            InvalidArguments: The key is invalid, or the limiter has no rate.
        """
        self._check_names(())
        stored = ALL_KEYS if key is None else stored_key(key)
        was_paused = self._pauses.remove(stored)
        self._serve_resumed(context, [stored])
        return was_paused

    @query()
    def limit(self) -> Any:
        """Return `(rate, period_s)`, or None if no rate is configured.

        For named quotas, returns a dict with such a pair for each name.
        """
        limits = {name: (rate, ms / 1000) for name, (rate, ms) in self._rates().items()}
        return as_given(limits) or None

    @query(key=KEY)
    def available(self, key: Key = "") -> Any:
        """Return the largest amount that would be granted immediately.

        That is 0 during a pause or if others wait. For named quotas, returns a dict of amounts.

        Args:
            key: The key whose quota to read. Defaults to the quota of requests without a key.
        """
        stored = stored_key(key)
        is_next = self._is_next(stored)
        free = {name: quota.free(stored) if is_next else 0 for name, quota in self._quotas.items()}
        return as_given(free) or 0

    @query(most=maybe(POSITIVE))
    def usage(self, most: int | None = None) -> list[tuple[Any, Any, Any]]:
        """Return `(key, amount that counts toward the rate, amount waiting)` for each active key.

        For named quotas, the amounts are dicts.

        Args:
            most: Maximum number of keys to return, in sorted order. By default, returns all.
        """
        rows = []
        for key, _ in first(groupby(merge(*(each.usage for each in self._quotas.values()))), most):
            totals = {name: quota.usage_of(key) for name, quota in self._quotas.items()}
            counted = as_given({name: usage.counted for name, usage in totals.items()})
            waiting = as_given({name: usage.waiting for name, usage in totals.items()})
            rows.append((key_in(key), counted, waiting))
        return rows

    @query(most=maybe(POSITIVE))
    def waiters(self, most: int | None = None) -> list[tuple[int, Any, Any, tuple[int, ...]]]:
        """Return `(ticket, key, amount, session)` for each waiting request, by key and in order.

        Args:
            most: Maximum number of requests to return. By default, returns all of them.
        """
        requests = ((ticket, self._request(ticket)) for _, ticket in first(self._queues, most))
        return [
            (ticket, key_in(request.key), as_given(dict(request.amounts)), request.session)
            for ticket, request in requests
        ]

    @since_level(Feature.SEVERAL_QUOTAS)
    @query(most=maybe(POSITIVE))
    def pauses(self, most: int | None = None) -> list[tuple[Any, datetime | None]]:
        """Return `(key, end)` for each pause. The key None comes first, and stands for all keys.

        The end is in UTC. It is None if the pause began as the limiter was created.

        Args:
            most: Maximum number of pauses to return. By default, returns all of them.
        """
        ends = self._pauses.ends
        keys = chain([ALL_KEYS] * (ALL_KEYS in ends), (key for key in ends if key != ALL_KEYS))
        return [
            (None if key == ALL_KEYS else key_in(key), _date(ends[key][1]))
            for key in first(keys, most)
        ]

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

    def note_clock_jump(self, jump: ClockJump) -> None:
        """Let periods and pauses elapse during downtime. See `RateClock.after_jump`."""
        self._clock = self._clock.after_jump(jump)

    def due(self) -> int | None:
        """Return the stamp at which the next use, pause or offer ends, or None."""
        times = self._pauses.due(), *map(Quota.due, self._quotas.values())
        stamps = [self._clock.stamp_at(time_ms) for time_ms in times if time_ms is not None]
        return earliest(*stamps, self._offers.due(), self._claims.due())

    def tick(self, context: Context) -> None:
        """End lapsed offers, old uses and pauses, and serve their keys."""
        for ticket in self._claims.take_lapsed(context.stamp):
            self._offers.give_up(self._session_of(ticket), context.stamp)
            self._use(context, ticket)
        passed = self._offers.take_lapsed(context.stamp)
        for key in dict.fromkeys([self._end(context, ticket, PASSED).key for ticket in passed]):
            self._serve(context, key)
        now_ms = self._clock.time_at(context.stamp)
        for quota in self._quotas.values():
            quota.expire(now_ms, partial(self._serve, context))
        self._serve_resumed(context, self._pauses.take_ended(now_ms))

    def snapshot(self) -> Any:
        """Return the form of `Feature.RATE_LIMITERS`, plus a dict if any later parts are in use."""
        quotas = dict(self._quotas)
        is_plain = UNNAMED in quotas and not quotas[UNNAMED].after_ticket
        plain = quotas.pop(UNNAMED) if is_plain else Quota(0, 0)
        parts = {
            "quotas": {
                name: (quota.rate, quota.period_ms, quota.after_ticket, Frozen(quota.uses))
                for name, quota in quotas.items()
            },
            "created": any(self._created) and self._created,
            "offers": self._offers.snapshot(),
            "claims": self._claims.snapshot(),
            "pauses": bool(self._pauses.ends) and (Frozen(self._pauses.ends),),
            "settled": bool(self._settled) and self._settled.snapshot(),
        }
        later = {name: part for name, part in parts.items() if part}
        head = plain.rate, plain.period_ms, self._last, tuple(self._clock)
        return *head, Frozen(self._requests), Frozen(plain.uses), *([later] if later else [])

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        rate, period_ms, last, clock, requests, uses, *rest = snapshot
        (later,) = rest or [{}]
        self._last = natural(last)
        self._clock = RateClock._make(map(natural, clock))
        self._created = session_of(later.get("created", self._created))
        quotas = {UNNAMED: (rate, period_ms, 0, uses)} if natural(rate) else later.get("quotas", {})
        for name, (*numbers, its_uses) in quotas.items():
            quota = self._quotas[name] = Quota(*map(natural, numbers))
            assert type(name) is str and quota.rate
            quota.load(its_uses)
        for ticket, (session, key, amount, stage) in load_rows(requests, 4).items():
            request = Request(session_of(session), key, amount, stage)
            assert natural(ticket) <= last and type(key) is str
            assert stage in (WAITING, OFFERED, CLAIMED)
            assert all(natural(each) for _, each in request.amounts)
            self._add(ticket, request)
        self._offers.load(later.get("offers", {}), self._session_of)
        assert all(ticket in self._requests for ticket in later.get("claims", ()))
        self._claims.load(later.get("claims", {}), lambda ticket: ticket)
        if "pauses" in later:
            self._pauses.load(*later["pauses"])
        if "settled" in later:
            self._settled.load(later["settled"])

    def _contents(self) -> Iterator[Any]:
        """See `Standard._contents`."""
        yield from (self._requests, self._queues, self._pauses.ends, self._pauses.by_time)
        for quota in self._quotas.values():
            yield from (quota.uses, quota.usage, quota.by_time)

    def _rates(self) -> dict[str, tuple[int, int]]:
        return {name: (quota.rate, quota.period_ms) for name, quota in self._quotas.items()}

    def _check_names(self, names: Iterable[str]) -> None:
        """Raise `InvalidArguments` unless the limiter is configured and has these quotas."""
        if not self._quotas:
            raise InvalidArguments(
                "the rate limiter has no rate: pass one to island.rate_limiter, or call configure"
            )
        for name in names:
            if name not in self._quotas:
                example = as_given(dict.fromkeys(self._quotas, 1))
                problem = f"has no quota {describe_key(name)}" if name else "has named quotas"
                raise InvalidArguments(
                    f"the rate limiter {problem}: pass an amount such as {example!r}"
                )

    def _checked(self, amount: Amount) -> Amounts:
        """Return a request's amounts, or raise `InvalidArguments` if it can never be granted."""
        only = self._quotas.get(UNNAMED)
        if only is not None and isinstance(amount, int) and 0 < amount <= only.rate:
            return ((UNNAMED, amount),)  # the usual case
        amounts = by_quota(amount)
        self._check_names(amounts if amount else ())  # 0 suits any quotas
        wanted = tuple((name, each) for name, each in amounts.items() if each)
        for name, each in wanted:
            if each > self._quotas[name].rate:
                raise InvalidArguments(
                    f"{describe_number(each)} exceeds the rate of "
                    f"{describe_rates({name: self._rates()[name]})}: split the request or raise "
                    "the rate"
                )
        return wanted

    def _check_space(self, context: Context, key: str) -> None:
        """Raise `IslandFull` rather than add another key to many."""
        if context.level < Feature.SEVERAL_QUOTAS or key in ("", ALL_KEYS):
            return
        tables: list[Pages[str, Any]] = [quota.usage for quota in self._quotas.values()]
        tables.append(self._pauses.ends)
        if max(map(len, tables)) > _KEYS_WHEN_FULL and not any(key in table for table in tables):
            check_quota(context)

    def _stored_key(self, context: Context, key: Key) -> str:
        return stored_key(key) if context.level >= Feature.SEVERAL_QUOTAS else str(key)

    def _receipt(self, context: Context, ticket: int, request: Request) -> Fields | None:
        if context.level < Feature.SEVERAL_QUOTAS:
            return None
        position = context.position.government, context.position.entry
        now_ms = self._clock.time_at(context.stamp)
        return tuple(Receipt(ticket, request.key, request.amounts, position, now_ms))

    def _is_next(self, key: str) -> bool:
        """Return whether only the quotas could make a new request wait."""
        has_waiters = bool(self._queues) and next(self._waiting_for(key), None) is not None
        return not (has_waiters or self._pauses.end_ms(key))

    def _fits(self, key: str, amounts: Amounts) -> bool:
        return all(amount <= self._quotas[name].free(key) for name, amount in amounts)

    def _serve(self, context: Context, key: str) -> None:
        """Make offers to a key's waiting requests in order, while they fit."""
        while (ticket := next(self._waiting_for(key), None)) is not None:
            request = self._request(ticket)
            if self._pauses.end_ms(key) or not self._fits(key, request.amounts):
                return
            del self._queues[key, ticket]
            self._requests[ticket] = tuple(request._replace(stage=OFFERED))
            self._count(request, counted=1, waiting=-1)
            self._offers.make(ticket, context.stamp)
            context.publish((GRANTED, ticket), ticket)

    def _serve_resumed(self, context: Context, keys: list[str]) -> None:
        for key in dict.fromkeys(key for key, _ in self._queues) if ALL_KEYS in keys else keys:
            self._serve(context, key)

    def _leave_quotas(self, context: Context, kept: Container[str]) -> None:
        """Cancel the requests that need other quotas. Claimed ones still count toward these."""
        for ticket in list(self._requests):
            request = self._request(ticket)
            amounts = tuple((name, amount) for name, amount in request.amounts if name in kept)
            if amounts != request.amounts and request.stage == CLAIMED:
                self._requests[ticket] = tuple(request._replace(amount=amounts))
            elif amounts != request.amounts:
                self._end(context, ticket, CANCELLED)

    def _await_report(self, context: Context, ticket: int, claim_ms: int) -> None:
        # Each claim has its own time, since its caller may receive the grant until then.
        self._claims.expect(ticket, claim_ms, group=ticket)
        self._claims.make(ticket, context.stamp)

    def _session_of(self, ticket: int) -> tuple[int, ...]:
        return self._request(ticket).session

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
            self._count(request, waiting=1)
        else:
            self._count(request, counted=1)

    def _end(self, context: Context, ticket: int, why: str) -> Request:
        """Remove a request, which then no longer counts."""
        request = Request._make(self._requests.pop(ticket))
        self._owned.remove(request.session, ticket)
        self._claims.forget(ticket)
        self._offers.forget(ticket)
        if request.stage == WAITING:
            del self._queues[request.key, ticket]
            self._count(request, waiting=-1)
            context.publish((why, ticket), ticket)
        else:
            self._count(request, counted=-1)
        return request

    def _use(self, context: Context, ticket: int) -> None:
        """Start the period of a claimed request."""
        request = self._end(context, ticket, GONE)
        now_ms = self._clock.time_at(context.stamp)
        for name, amount in request.amounts:
            self._quotas[name].use(request.key, amount, now_ms)

    def _count(self, request: Request, counted: int = 0, waiting: int = 0) -> None:
        """Add the request's amounts to its key's totals, times these factors."""
        for name, amount in request.amounts:
            self._quotas[name].count(request.key, counted * amount, waiting * amount)


def _date(wall_ms: int | None) -> datetime | None:
    return None if wall_ms is None else _UNIX_EPOCH + timedelta(milliseconds=wall_ms)
