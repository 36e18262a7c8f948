"""The handle for replicated rate limiters. `machines.standard.rate_limiter` has the rules."""

from collections.abc import Mapping
from datetime import timedelta
from inspect import getattr_static
from math import inf
from typing import Any, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.client.outages import timed_out
from paxos_ray.handles import acquisition
from paxos_ray.handles.acquisition import GrantingHandle
from paxos_ray.handles.rate_claims import Claim, extra_claim_ms
from paxos_ray.handles.standard import ChangeMethod, QueryMethod
from paxos_ray.handles.steps import NotSent, Steps, ask, has_time, send, wait, wait_async
from paxos_ray.machines.errors import InvalidArguments, NotHeld
from paxos_ray.machines.standard.rate_arguments import (
    PAUSE,
    PERIOD,
    Amount,
    Key,
    as_given,
)
from paxos_ray.machines.standard.rate_limiter import RateLimiter as Machine
from paxos_ray.machines.standard.rate_quota import Receipt
from paxos_ray.machines.values.checks import Duration, native
from paxos_ray.retry import Deadline
from paxos_ray.system import real_time
from paxos_ray.wire.errors import OutcomeUnknown, TimedOut, UpgradeNeeded


class Rate(NamedTuple):
    """One of a rate limiter's quotas, such as `Rate(90_000, 60)`.

    Attributes:
        rate: The total amount to grant for each key in any window of `period_s`.
        period_s: The length of the window, in seconds, from 1 ms to 366 days.
    """

    rate: int
    period_s: Duration


class _TakesPeriod[**P, R](ChangeMethod[P, R]):
    """A method whose amounts and durations are converted to plain values.

    Pickled methods refer to this class by name.
    """

    def arguments(self, client: Client, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        return super().arguments(
            client, plain_arguments(self.name, self.in_order(args, kwargs)), {}
        )


class _AwaitsOffer[**P, R](ChangeMethod[P, R]):
    """A form of `acquire`, whose errors name the method that the user called."""

    def arguments(self, client: Client, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        claim_ms, *rest = self.in_order(args, kwargs)
        accepted, _ = Machine.changes["acquire"].accept(plain_arguments("acquire", tuple(rest)))
        return claim_ms, *accepted


class RateLimiter(GrantingHandle):
    """A quota that all processes share: at most `rate` is granted in any window of `period_s`.

    Example:
        ```python
        tokens = island.rate_limiter("llm", 90_000, period_s=60)
        tokens.acquire(1_200)
        print(tokens.available())  # 88800
        ```

    #### When a period begins

    A grant counts until one period after `acquire` returns, even if a failover or a busy event
    loop delayed that. The limiter cannot see later delays, so call it just before each request. If
    the process dies as it receives a grant, the period begins three seconds later, or after the
    next start if it embeds the island.

    A grant may count for up to 2% longer, plus 1 ms, because grants that are close together are
    counted as a batch. Downtime and clock changes are handled as for a `Limit`, and a restored
    island knows only the grants recorded in its backup.

    #### Waiters that die

    A request that is still waiting when its process dies uses no quota. If the process does not
    claim its grant within three seconds, all of its requests are passed over. The client claims
    grants in the background, so a blocked event loop or a full backlog costs nothing. A process
    that was paused or cut off asks again, from the back of the wait queue.

    Both delays grow by 10 ms for each grant that the process's callers had not yet received when
    the request was made, up to `session_ms`.
    """

    __slots__ = ()

    machine = Machine

    configure = _TakesPeriod(Machine.configure)
    resize = _TakesPeriod(Machine.resize)
    pause = _TakesPeriod(Machine.pause)
    resume = ChangeMethod(Machine.resume)
    cancel = ChangeMethod(Machine.cancel)

    limit = QueryMethod(Machine.limit)
    available = QueryMethod(Machine.available)
    usage = QueryMethod(Machine.usage)
    waiters = QueryMethod(Machine.waiters)
    pauses = QueryMethod(Machine.pauses)
    state = QueryMethod(Machine.state)

    _ask = _TakesPeriod(Machine.acquire)
    _await_offer = _AwaitsOffer(Machine.await_offer)
    _estimate = _TakesPeriod(Machine.estimate)
    _settle = _TakesPeriod(Machine.settle)

    def acquire(
        self, amount: Amount = 1, *, key: Key = "", timeout_s: Duration | None = None
    ) -> RateGrant:
        """Wait until `amount` fits in the quota, and use it.

        Each key's requests are granted in order, so small requests never overtake a large one. A
        caller that times out, is cancelled or is interrupted uses no quota. There is no idempotency
        key, because a task or step that runs again also repeats the work that the quota limits.

        Args:
            amount: How much of the quota to use. Defaults to 1. For named quotas, pass a dict of
                amounts, which are granted together. A request for 0 does not queue.
            key: A string, integer or UUID that selects separate quotas with the full rates, such as
                for each user. By default, uses the quotas that all requests without a key share.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Returns:
            The grant, which you can settle once you know the true amount, or ignore.

        Raises:
            TimedOut: The amount was not granted in time. If the island responded, `retry_after_s`
                is the earliest time at which a new request could be granted.
            NoQuorum: The island has no majority.
            InvalidArguments: An argument is invalid, `amount` exceeds the rate, or the limiter has
                no rate because it was never configured or was retired.
            IslandFull: The island is full, the key is new, and the limiter has over 1,000 others.
        """
        return wait(self._acquire(amount, key), timeout_s)

    async def acquire_async(
        self, amount: Amount = 1, *, key: Key = "", timeout_s: Duration | None = None
    ) -> RateGrant:
        """Async version of `acquire`.

        Args:
            amount: How much of the quota to use. Defaults to 1. For named quotas, pass a dict of
                amounts, which are granted together. A request for 0 does not queue.
            key: A string, integer or UUID that selects separate quotas with the full rates, such as
                for each user. By default, uses the quotas that all requests without a key share.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
        return await wait_async(self._acquire(amount, key), timeout_s)

    @staticmethod
    def _load_grant(parts: tuple[RateLimiter, tuple[Any, ...] | None]) -> RateGrant:
        """Load a pickled grant. Stored pickles refer to this method."""
        return RateGrant(*parts)

    def _acquire(self, amount: Amount, key: Key) -> Steps[RateGrant]:
        deadline: Deadline = yield None
        least_claim_ms, is_retry = acquisition.CLAIM_MS, False
        while True:
            sent_at, may_wait = real_time.monotonic(), not deadline.expired
            # On a test island, time would pass faster than a waiter can claim its offer.
            if may_wait and self.client.link.has_real_time:
                claim_ms = least_claim_ms + extra_claim_ms()
                claim_s = claim_ms / 1000
                request = yield from send(self._await_offer, claim_ms, amount, key)
            else:
                claim_s = inf
                request = yield from send(self._ask, amount, key, may_wait)
            claim = Claim(self.client, self.name, request, sent_at, claim_s, deadline)
            if (receipt := (yield from claim.receive())) is not None:
                return RateGrant(self, receipt)
            # Even without time left, retry once if the request was lost and never had to wait.
            had_to_wait = request.error is None and not request.result()[0]
            if deadline.expired and (had_to_wait or is_retry):
                delay_ms = request.result()[2] if had_to_wait else None
                raise (yield from self._timeout_error(amount, key, delay_ms))
            least_claim_ms *= 2  # a slow connection or a paused process needs more time
            is_retry = True

    def _timeout_error(self, amount: Amount, key: Key, delay_ms: int | None) -> Steps[TimedOut]:
        if delay_ms is None:
            delay_ms = yield from ask(self._estimate, amount, key)
        delay_s = delay_ms / 1000
        error = timed_out(f"{self!r}: not granted in time; retry in {delay_s:,.12g} s")
        error.retry_after_s = delay_s
        return error


class RateGrant:
    """What `RateLimiter.acquire` granted. It counts in full unless you settle it.

    You can pickle a grant, return it from a step, and settle it in any process.

    Example:
        ```python
        tokens = island.rate_limiter("llm", 90_000, period_s=60)
        grant = tokens.acquire(2_000)
        grant.settle(1_200)
        print(tokens.available())  # 88800
        ```
    """

    __slots__ = ("_limiter", "_receipt")

    def __init__(self, limiter: RateLimiter, receipt: tuple[Any, ...] | None) -> None:
        self._limiter = limiter
        self._receipt = receipt

    def __repr__(self) -> str:
        amounts = self._receipt and as_given(dict(Receipt._make(self._receipt).amounts))
        return f"RateGrant({f'{amounts!r} ' if amounts else ''}from {self._limiter!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return _GrantLoader(), ((self._limiter, self._receipt),)

    def settle(self, used: Amount, *, timeout_s: Duration | None = None) -> None:
        """Report the true amount, and refund or charge the difference.

        Only a grant's first settlement counts, so it is safe to repeat this call. A refund frees
        the amount immediately, but does nothing once the grant's period is over. An extra charge
        succeeds even if it exceeds the rate, and counts for one period from now.

        Args:
            used: The amount that was really used. For named quotas, pass a dict. The quotas that it
                omits stay as they were granted. 0 refunds all of them.
            timeout_s: Maximum time to wait for the island, in seconds. By default, waits forever.

        Raises:
            InvalidArguments: `used` is invalid or names an unknown quota.
            UpgradeNeeded: The grant was made and stored below feature level 22.

        #### Very late settlements

        A grant refunds nothing after its island was restored, and settling it does nothing after
        its limiter was retired. The limiter remembers the settlements of at least its last million
        requests. An older grant refunds nothing, and each of its settlements charges the excess.
        """
        wait(self._settle(used), timeout_s)

    async def settle_async(self, used: Amount, *, timeout_s: Duration | None = None) -> None:
        """Async version of `settle`.

        Args:
            used: The amount that was really used. For named quotas, pass a dict.
            timeout_s: Maximum time to wait for the island, in seconds. By default, waits forever.
        """
        await wait_async(self._settle(used), timeout_s)

    def _settle(self, used: Amount) -> Steps[None]:
        if self._receipt is None:
            raise UpgradeNeeded(
                f"{self!r} cannot be settled, because it was made below feature level 22"
            )
        while True:
            try:
                yield from ask(self._limiter._settle, self._receipt, used)  # noqa: SLF001
            except NotHeld:  # the limiter was retired
                return
            except NotSent, OutcomeUnknown:
                if not (yield from has_time()):
                    raise
            else:
                return


class _GrantLoader:
    """Pickles as `RateLimiter._load_grant`, in the form that stored grants and digests have."""

    def __call__(self, parts: Any) -> RateGrant:
        return RateGrant(*parts)

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr_static, (RateLimiter, "_load_grant", {}.get)


def plain_arguments(method: str, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return a call's arguments in the machine's form. Raises `InvalidArguments`.

    The machine checks the amounts, rates and durations again, but its errors are replicated and
    cannot quote the value.
    """
    match method, arguments:
        case "acquire" | "estimate", (amount, *rest):
            return _amount(f"{method}: amount", amount), *rest
        case "settle", (receipt, used):
            return receipt, _amount("settle: used", used)
        case "pause", (duration, *rest):
            return _seconds("pause: duration_s", duration, is_period=False), *rest
        case "configure" | "resize", (Mapping() as quotas, *rest):
            return {name: _quota(method, name, quota) for name, quota in quotas.items()}, *rest
        case "configure" | "resize", (_, None) | (_,) if not isinstance(arguments[0], tuple):
            raise InvalidArguments(
                f"{method}: a rate needs period_s, unless it is a dict of quotas"
            )
        case "configure" | "resize", ((rate, period), None) | ((rate, period),) | (rate, period):
            return _whole(f"{method}: rate", rate, 1), _seconds(f"{method}: period_s", period)
    return arguments


def _amount(subject: str, amount: Any) -> Any:
    if type(amount) is int and amount >= 0:
        return amount
    if isinstance(amount, Mapping):
        return {name: _whole(f"{subject}[{name!r}]", each, 0) for name, each in amount.items()}
    return _whole(subject, amount, 0)


def _quota(method: str, name: Any, quota: Any) -> tuple[int, float]:
    if not (isinstance(quota, tuple | list) and len(quota) == 2):
        raise InvalidArguments(
            f"{method}: {name!r} must be a Rate, such as Rate(900, 60), not {quota!r:.40}"
        )
    rate = _whole(f"{method}: the rate of {name!r}", quota[0], 1)
    return rate, _seconds(f"{method}: the period of {name!r}", quota[1])


def _whole(subject: str, given: Any, least: int) -> int:
    value = native(given)
    if type(value) is float and value.is_integer():
        value = int(value)
    if type(value) is not int or value < least:
        raise InvalidArguments(
            f"{subject} must be a whole number of at least {least}, not {given!r:.40}"
        )
    return value


def _seconds(subject: str, given: Any, is_period: bool = True) -> float:
    value: float = given.total_seconds() if isinstance(given, timedelta) else native(given)
    if not is_period and type(value) in (int, float) and value < 0:
        return 0  # the time that an API named has just passed
    kind = PERIOD if is_period else PAUSE
    if not kind.fits(value):
        raise InvalidArguments(f"{subject} must be {kind.description}, not {value!r:.40}")
    return value
