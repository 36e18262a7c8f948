"""Takes an item from a queue and settles its delivery at the end of a `with` block."""

import threading
import weakref
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.handles.acquisition import Request, RequestSpec, RequestStatus
from paxos_ray.handles.holding import Holding
from paxos_ray.handles.loss_watch import OnLost
from paxos_ray.handles.standard import StandardCall
from paxos_ray.handles.steps import Steps, ask
from paxos_ray.handles.typed import UnreadableValue
from paxos_ray.machines.errors import NotHeld, format_error
from paxos_ray.machines.values.checks import Duration, milliseconds
from paxos_ray.machines.values.reprs import escaped
from paxos_ray.retry import Backoff
from paxos_ray.system.fork_safety import module_lock
from paxos_ray.system.logs import log

MAX_PAUSE_MS = 60_000
"""The maximum backoff before retrying a job that failed in a `taking` block."""

_BACKOFF = Backoff(0.1, MAX_PAUSE_MS / 1_000)
_MAX_REASON_CHARACTERS = 1_000


class Taken[V = Any](NamedTuple):
    """An item returned by `Queue.take`.

    Attributes:
        delivery: The number that identifies this delivery of the item.
        id: The item's ID.
        value: The item's value.
        priority: The item's priority. Lower priorities are taken first.
        attempts: How many times the item has been taken, including this time.
    """

    delivery: int
    id: int
    value: V
    priority: int
    attempts: int


class TakeRequest[V = Any](RequestSpec[Taken[V]]):
    """Describes how `Queue.take` requests an item."""

    handle: Any  # the `Queue`, without `of`: only `accept` decodes
    timeout_message = "there was no item in time"

    def __init__(
        self, queue: Any, lease_ms: Duration | None, on_lost: OnLost | None, keep_alive: bool
    ) -> None:
        self._decode = queue._decode  # noqa: SLF001 - this class is part of the handle
        queue = queue._without_type()  # noqa: SLF001
        super().__init__(queue, queue.ask, lambda wait: (lease_ms, wait), queue.release, "taken")
        self._requested_ms = lease_ms
        self.with_options(on_lost, lease_ms, keep_alive)

    @property
    def undo(self) -> StandardCall[Any, Any] | None:
        """See `RequestSpec.undo`. No worker has processed the item."""
        undo: StandardCall[Any, Any] = self.handle.untake
        return undo

    def request(self, may_wait: bool, claim_ms: int) -> Request:
        """See `RequestSpec.request`."""
        queue = self.handle
        # On a test island, time would pass faster than a waiter can claim its offer.
        if may_wait and queue.client.link.has_real_time:
            arguments = claim_ms, self._requested_ms
            return Request(queue._await_offer, arguments, queue._confirm_offer)  # noqa: SLF001
        return Request(queue._claim, self.arguments(may_wait), queue._confirm)  # noqa: SLF001

    def accept(self, answer: tuple[Any, ...], status: RequestStatus) -> Steps[RequestStatus | None]:
        """Decode the item. See `RequestSpec.accept`.

        An item that is invalid for the handle's type is marked dead, so that it is kept but does
        not block the queue.
        """
        id, stored, *rest = status.payload
        try:
            return RequestStatus("held", (id, self._decode(stored), *rest))
        except UnreadableValue as error:
            reason = reason_of(error)
        with suppress(NotHeld):  # the lease has expired
            yield from ask(self.handle.bury, answer[1], reason)
            log.warning(
                "%r: item %d is dead (see `dead` and `revive`): %s",
                self.handle,
                id,
                escaped(reason),
            )
        return None

    def value(self, answer: tuple[Any, ...], payload: Any) -> Taken[V]:
        """See `RequestSpec.value`."""
        return Taken(answer[1], *payload)


@dataclass(slots=True)
class TakingBlock:
    """A `with queue.taking()` block that holds an item."""

    attempts: int
    settled: bool = False  # whether the block ended the delivery itself
    refused_answer: str | None = None  # why the result passed to `answer` could not be stored


class Taking[V = Any](Holding[Taken[V]]):
    """See `Queue.taking`."""

    def __init__(
        self, request: TakeRequest[V], timeout_s: Duration | None, retry_delay_ms: Duration | None
    ) -> None:
        super().__init__(request, timeout_s, request.handle.acknowledge)
        self._queue = request.handle
        self._delay_ms = (
            None if retry_delay_ms is None else milliseconds("retry_delay_ms", retry_delay_ms)
        )
        self._blocks: dict[int, TakingBlock] = {}  # keyed by delivery
        with _takings_lock:
            _takings.add(self)

    def block(self, client: Client, queue: str, delivery: int) -> TakingBlock | None:
        """Return this context manager's block that holds the delivery, if any."""
        own = client.core is self._queue.client.core and queue == self._queue.name
        return self._blocks.get(delivery) if own else None

    def is_over(self, number: int) -> bool:
        """See `Holding.is_over`."""
        return self._blocks[number].settled

    def ending(self, number: int, error: BaseException | None) -> tuple[Any, ...]:
        """See `Holding.ending`."""
        queue, block = self._queue, self._blocks.pop(number)
        if block.refused_answer is not None and not block.settled:
            return queue.bury, number, block.refused_answer
        if error is None:
            return super().ending(number, error)
        delay_ms = pause_ms(block.attempts) if self._delay_ms is None else self._delay_ms
        failed = isinstance(error, Exception)  # otherwise the worker was stopped
        return queue.retry, number, delay_ms if failed else None, None, reason_of(error)

    def _hold(self, answer: tuple[Any, ...], payload: Any) -> Taken[V]:
        taken = super()._hold(answer, payload)
        self._blocks[taken.delivery] = TakingBlock(taken.attempts)
        return taken


_takings: weakref.WeakSet[Taking[Any]] = weakref.WeakSet()
# Even `list(weak_set)` can race with an addition.
_takings_lock = module_lock(globals(), "_takings_lock", threading.RLock)


def block_of(client: Client, queue: str, delivery: object) -> TakingBlock | None:
    """Return the block in this process that holds the delivery, if any."""
    if isinstance(delivery, int):
        with _takings_lock:
            takings = list(_takings)
        for taking in takings:
            if (block := taking.block(client, queue, delivery)) is not None:
                return block
    return None


def pause_ms(attempts: int) -> int:
    """Return the backoff for a job that has failed `attempts` times.

    A single failure may be specific to one worker, so the second attempt is immediate.
    """
    return 0 if attempts < 2 else round(1_000 * _BACKOFF.delay_s(attempts - 2))


def reason_of(error: BaseException) -> str:
    """Format an error as the reason to record for a dead item."""
    return format_error(error)[:_MAX_REASON_CHARACTERS]
