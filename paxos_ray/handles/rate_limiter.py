"""The handle for replicated rate limiters. `machines.standard.rate_limiter` has the rules."""

from __future__ import annotations

from contextlib import suppress
from datetime import timedelta
from math import inf
from typing import Any

from paxos_ray import real_time
from paxos_ray.client.client import Client
from paxos_ray.client.outages import timed_out
from paxos_ray.handles.acquisition import (
    PASSED_OVER,
    GrantingHandle,
    Request,
    RequestSpec,
    RequestStatus,
    obtain,
)
from paxos_ray.handles.standard import ChangeMethod, P, QueryMethod, R, StandardCall
from paxos_ray.handles.steps import NotSent, Steps, answer_to, ask, has_time, send, wait, wait_async
from paxos_ray.machines.errors import NotHeld
from paxos_ray.machines.standard.rate_limiter import RateLimiter as Machine
from paxos_ray.machines.values.checks import Duration
from paxos_ray.wire.errors import IslandError, OutcomeUnknown, TimedOut


class _TakesPeriod(ChangeMethod[P, R]):
    """A method whose `period_s` may be a `timedelta`, which the machine receives as seconds."""

    def arguments(self, client: Client, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        args = self.in_order(args, kwargs)
        if args and isinstance(period := args[-1], timedelta):
            args = *args[:-1], period.total_seconds()
        return super().arguments(client, args, {})


class _AwaitsOffer(ChangeMethod[P, R]):
    """A form of `acquire`, whose errors name the method that the user called."""

    def arguments(self, client: Client, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        claim_ms, *rest = self.in_order(args, kwargs)
        accepted, _ = Machine.changes["acquire"].accept(tuple(rest))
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

    A grant counts until one period after `acquire` returns, even if a failover delayed its
    response. The limiter cannot see delays after that, so call it just before each request. If the
    process dies as it receives a grant, the period begins three seconds later.

    A grant may count for up to 2% longer, plus 1 ms, because grants that are close together are
    counted as a batch. Downtime and clock changes are handled as for a `Limit`, and a restored
    island knows only the grants recorded in its backup.

    #### Waiters that die

    A request that is still waiting when its process dies uses no quota. If it does not claim its
    grant within three seconds, it is passed over, along with that process's other requests. A
    process that was merely slow asks again, from the back of the wait queue.
    """

    __slots__ = ()

    machine = Machine

    configure = _TakesPeriod(Machine.configure)
    resize = _TakesPeriod(Machine.resize)
    cancel = ChangeMethod(Machine.cancel)

    limit = QueryMethod(Machine.limit)
    available = QueryMethod(Machine.available)
    usage = QueryMethod(Machine.usage)
    waiters = QueryMethod(Machine.waiters)
    state = QueryMethod(Machine.state)

    _ask = ChangeMethod(Machine.acquire)
    _await_offer = _AwaitsOffer(Machine.await_offer)
    _claim = ChangeMethod(Machine.claim)
    _estimate = ChangeMethod(Machine.estimate)
    _report = ChangeMethod(Machine.report)

    def acquire(self, amount: int = 1, *, key: str = "", timeout_s: Duration | None = None) -> None:
        """Wait until `amount` fits in the quota, and use it.

        Each key's requests are granted in order, so small requests never overtake a large one. A
        caller that times out, is cancelled or is interrupted uses no quota. There is no idempotency
        key, because a task or step that runs again also repeats the work that the quota limits.

        Args:
            amount: How much of the quota to use. Defaults to 1.
            key: Selects a separate quota with the full rate, such as one for each user. By default,
                uses the quota that all requests without a key share.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Raises:
            TimedOut: The amount was not granted in time. If the island responded, `retry_after_s`
                is the earliest time at which a new request could be granted.
            NoQuorum: The island has no majority.
            InvalidArguments: An argument is invalid, `amount` exceeds the rate, or the limiter has
                no rate because it was never configured or was retired.
        """
        wait(self._acquire(amount, key), timeout_s)

    async def acquire_async(
        self, amount: int = 1, *, key: str = "", timeout_s: Duration | None = None
    ) -> None:
        """Async version of `acquire`.

        Args:
            amount: How much of the quota to use. Defaults to 1.
            key: Selects a separate quota with the full rate, such as one for each user. By default,
                uses the quota that all requests without a key share.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
        await wait_async(self._acquire(amount, key), timeout_s)

    def _acquire(self, amount: int, key: str) -> Steps[None]:
        while True:
            try:
                yield from obtain(_QuotaSpec(self, amount, key))
            except NotHeld:
                continue  # the limiter was resized or retired, and a new request will say which
            except NotSent:
                # A new process checks the feature level, which gives up during a slow failover.
                if not (yield from has_time()):
                    raise
            else:
                return


class _QuotaSpec(RequestSpec[None]):
    """A request for quota. A grant is reported instead of released."""

    has_offers = True

    def __init__(self, limiter: RateLimiter, amount: int, key: str) -> None:
        request = limiter._ask  # noqa: SLF001 - these calls are private only to users
        super().__init__(limiter, request, lambda wait: (amount, key, wait), None)
        self._await_offer = limiter._await_offer  # noqa: SLF001
        self._claim = limiter._claim  # noqa: SLF001
        self._estimate = limiter._estimate  # noqa: SLF001
        self._report = limiter._report  # noqa: SLF001
        self._amount = amount
        self._key = key
        self._sent_at = 0.0
        self._claim_s = inf  # how long after `_sent_at` the island starts the period by itself

    @property
    def undo(self) -> StandardCall[Any, Any]:
        cancel: StandardCall[Any, Any] = self.handle.cancel
        return cancel

    def calls(self) -> tuple[StandardCall[Any, Any], StandardCall[Any, Any]]:
        self._sent_at, self._claim_s = real_time.monotonic(), inf
        return self.ask, self._claim

    def note_confirmation(self) -> None:
        self._sent_at = real_time.monotonic()

    def lapsing_request(self, claim_ms: int) -> Request:
        self._claim_s = claim_ms / 1000
        return Request(self._await_offer, (claim_ms, self._amount, self._key), self._claim)

    def status_when_gone(self, cancel_result: str) -> RequestStatus:
        return PASSED_OVER  # or the limiter was resized, in which case a new request will say so

    def accept(self, answer: tuple[Any, ...], status: RequestStatus) -> Steps[RequestStatus | None]:
        ticket = answer[1]
        # The period also begins when the session ends or the claim lapses, so a grant must not be
        # used after that.
        while self._may_have_expired():
            self._sent_at = real_time.monotonic()
            try:
                if (yield from ask(self._claim, ticket)) != self.granted_word:
                    return None
            except OutcomeUnknown:
                return None
        report = yield from send(self._report, ticket)
        # Waiting for the response would make the grant late again, unless time stands still. A test
        # that advances its island next expects the period to have begun.
        if not self.handle.client.link.has_real_time:
            with suppress(IslandError):  # the caller has its grant regardless
                yield from answer_to(report)
        return status

    def timeout_error(self, answer: tuple[Any, ...]) -> Steps[TimedOut]:
        _, _, delay_ms = answer or (False, None, None)
        if delay_ms is None:
            delay_ms = yield from ask(self._estimate, self._amount, self._key)
        delay_s = delay_ms / 1000
        error = timed_out(f"{self.handle!r}: not granted in time; retry in {delay_s:,.12g} s")
        error.retry_after_s = delay_s
        return error

    def _may_have_expired(self) -> bool:
        session = self.handle.client.session
        limit_s = 0.0 if session is None else min(session.lifetime_s, self._claim_s)
        return real_time.monotonic() - self._sent_at >= limit_s
