"""Claims a rate limiter's grant, and keeps the claim until the caller receives the grant.

The island starts a grant's period by itself if it hears nothing about the claim for `claim_ms`, or
if the session ends. A caller cannot meet such a deadline, because its event loop may be busy and
its calls may wait for capacity. The client's loop therefore makes every call after the request, and
bypasses flow control. The caller only checks that the claim still holds, and then returns without
another wait.
"""

import asyncio
from contextlib import closing, suppress
from typing import Any, Final

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import call_soon
from paxos_ray.client.flow_control import weigh
from paxos_ray.client.outages import timed_out
from paxos_ray.client.response import Response
from paxos_ray.client.session import ClientSession
from paxos_ray.handles.background import await_answer, callers_loop
from paxos_ray.handles.steps import Steps, answer_to
from paxos_ray.handles.watch import Watch
from paxos_ray.machines.errors import MachineError
from paxos_ray.machines.operations import qualified
from paxos_ray.machines.replica.registry import RETIRED
from paxos_ray.machines.standard.leases import CANCELLED, GONE, GRANTED, WAITING
from paxos_ray.machines.standard.rate_limiter import RateLimiter
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.retry import Deadline, spawn
from paxos_ray.system import real_time
from paxos_ray.wire.errors import (
    EventsGone,
    IslandShutDown,
    NoQuorum,
    OutcomeUnknown,
    PaxosError,
    TimedOut,
)

_RENEW_AFTER: Final = 1 / 3
"""When to claim a grant again, as a fraction of the time for which a claim holds."""

_EXTRA_MS_PER_CLAIM: Final = 10

_unreceived: set[Claim] = set()
"""This process's claims whose callers have yet to resume."""


def extra_claim_ms() -> int:
    """Return how much longer a new request's claim should hold.

    A burst of coroutines can leave thousands of grants unreceived. Claiming each one every second
    would then starve the calls and the threads that they are waiting for.
    """
    return _EXTRA_MS_PER_CLAIM * len(_unreceived)


class Claim:
    """One request for quota, from its call until its grant is received or discarded.

    Args:
        name: The limiter's name.
        request: The response to `acquire` or `await_offer`.
        sent_at: A monotonic time before that call was sent.
        claim_s: How long a claim holds within its session.
        deadline: When to leave the wait queue.
    """

    def __init__(
        self,
        client: Client,
        name: str,
        request: Response[Any],
        sent_at: float,
        claim_s: float,
        deadline: Deadline,
    ) -> None:
        self._client = client.core  # a task's own reference would keep its session open
        self._name = name
        self._request = request
        self._sent_at = sent_at  # of the latest claim that succeeded
        self._claim_s = claim_s
        self._deadline = deadline
        self._session: ClientSession | None = None
        self._ticket: int | None = None
        self._receipt: Fields | None = None
        self._is_over = False  # whether the island is known to have ended the request
        self._news: Response[None] = Response()  # completed and replaced at each change
        self._task: asyncio.Task[None] | None = None
        self._callers_loop = callers_loop()
        self._is_settled = False  # whether the grant was reported or discarded

    # -- in the caller ------------------------------------------------------------------------

    def receive(self) -> Steps[Fields | None]:
        """Wait for the grant and return its receipt, or None if the request ended without one.

        Raises the request's error, or `TimedOut` if the island does not respond.
        """
        receipt = None
        try:
            call_soon(self._start)
            receipt = yield from self._await_claim()
        finally:
            if receipt is None:  # the garbage collector can run this code at any time
                call_soon(self._discard)
        if receipt is not None:
            report: Response[Any] = Response()
            call_soon(self._report, report)
            # Waiting for the response would make the grant late, unless time stands still. A test
            # that advances its island next expects the period to have begun.
            if not self._client.link.has_real_time:
                with suppress(PaxosError):  # the caller has its grant regardless
                    yield from answer_to(report)
        return receipt

    def _await_claim(self) -> Steps[Fields | None]:
        is_overdue = False
        while True:
            news = self._news
            if self._is_over or (self._session is not None and not self._is_open()):
                return None
            if self._holds():
                return self._receipt
            try:
                yield from answer_to(news)
            except NoQuorum:
                raise
            except TimedOut:
                if news.done() and news.error is None:
                    continue  # the caller was late, not the island
                if is_overdue or self._ticket is None:
                    problem = "no response in time; the request is being withdrawn"
                    raise timed_out(f"rate limiter {self._name!r}: {problem}") from None
                is_overdue = True  # the call that ends the wait needs time too

    def _holds(self) -> bool:
        """Return whether the grant is claimed, and its period cannot have begun."""
        if self._receipt is None or not self._is_open():
            return False
        return real_time.monotonic() < self._sent_at + self._claim_s

    def _is_open(self) -> bool:
        """Return whether the ticket may still denote this request. A recovery reuses tickets."""
        session = self._session
        return not self._is_over and session is not None and session is self._client.session

    # -- in the event loop --------------------------------------------------------------------

    def _start(self) -> None:
        self._task = spawn(self._run())

    async def _run(self) -> None:
        try:
            self._note_answer(await self._result(self._request))
            with suppress(MachineError):  # the name may now belong to another kind of object
                await self._maintain()
        except OutcomeUnknown:
            pass  # the session has ended
        except Exception as error:  # noqa: BLE001 - the caller raises it
            self._news.set_error(error)
            return
        self._is_over = True
        self._announce()

    def _note_answer(self, answer: tuple[bool, int | None, Any]) -> None:
        is_granted, self._ticket, receipt = answer
        self._session = self._client.session
        if self._session is not None:
            self._claim_s = min(self._claim_s, self._session.lifetime_s)
        if is_granted:
            self._receipt = receipt

    async def _maintain(self) -> None:
        """Claim the grant once it is offered, and repeat the claim until the request has ended."""
        if self._receipt is not None:
            self._announce()
        elif self._ticket is None or not await self._await_offer():
            return
        while self._is_open():
            if self._callers_loop is not None and self._callers_loop.is_closed():
                call_soon(self._discard)  # after the report, if the caller has its grant
            renew_at = self._sent_at + _RENEW_AFTER * self._claim_s
            if self._receipt is not None and real_time.monotonic() < renew_at:
                await asyncio.sleep(renew_at - real_time.monotonic())
                continue
            sent_at = real_time.monotonic()
            result = await self._result(self._send("collect", self._ticket))
            if not isinstance(result, tuple):  # a request that was still waiting is now cancelled
                return
            self._sent_at = sent_at
            self._receipt = result
            self._announce()

    async def _await_offer(self) -> bool:
        """Wait for the offer or the deadline. Returns False if the request has ended instead."""
        keys = frozenset((self._ticket, None))
        while not self._deadline.expired:
            # A watch misses earlier events, so it must exist before the query.
            with closing(Watch(self._client, self._name, keys, self._client.seen, None)) as watch:
                state, _ = await self._result(self._send("state", self._ticket))
                with suppress(EventsGone, TimedOut):
                    while state == WAITING:
                        change = await watch.anext(self._deadline.timeout_s())
                        if change is None:
                            raise IslandShutDown("the island was shut down")
                        if change.key is not None:
                            state = change.event[0]
                        elif change.event == RETIRED:
                            state = GONE
                    return bool(state == GRANTED)
        return True

    def _announce(self) -> None:
        _unreceived.add(self)
        news, self._news = self._news, Response()
        news.set_result(None)

    async def _result(self, response: Response[Any]) -> Any:
        """Return a call's result, and tell the caller of any outage in the meantime."""
        return await await_answer(response, lambda error: self._news.interrupt(error))

    def _report(self, response: Response[Any]) -> None:
        self._stop()
        self._send("report", self._ticket, response=response)

    def _discard(self) -> None:
        if not self._is_settled:
            self._stop()
            spawn(self._withdraw(self._cancel()))  # it precedes the caller's next call

    def _stop(self) -> None:
        self._is_settled = True
        _unreceived.discard(self)
        if self._task is not None:
            self._task.cancel()

    def _cancel(self) -> Response[str] | None:
        """Cancel the request, unless it is unknown or may have ended."""
        is_live = self._is_open() if self._receipt is None else self._holds()
        return self._send("cancel", self._ticket) if is_live and self._ticket else None

    async def _withdraw(self, cancellation: Response[str] | None) -> None:
        """Return the quota of a request whose grant the caller never received."""
        with suppress(PaxosError):  # when in doubt, a grant counts
            if self._ticket is None:
                self._note_answer(await await_answer(self._request))
                cancellation = self._cancel()
            if cancellation is not None and await await_answer(cancellation) == CANCELLED:
                return
            while self._receipt is not None:  # its period may have begun
                with suppress(OutcomeUnknown):  # only the first settlement counts
                    await await_answer(self._send("settle", self._receipt, 0))
                    return

    def _send(
        self, method: str, *arguments: Any, response: Response[Any] | None = None
    ) -> Response[Any]:
        """Call the limiter without waiting for capacity or for the client's unsent writes."""
        client = self._client
        operation = self._name, qualified(RateLimiter.kind, method), arguments
        response = response or Response()
        response.weight = weigh(operation)
        if method in RateLimiter.queries:
            is_sent = client.submit(operation, response, is_query=True)
        else:
            is_sent = client.submit_first(operation, response)
        if not is_sent and (error := client.closed_by) is not None:
            response.set_error(error)
        return response
