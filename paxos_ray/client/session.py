"""The client side of a session: which operations to send and which are pending.

This module does no I/O. See `leader_calls`.
"""

from collections import deque
from collections.abc import Collection, Hashable, Iterable
from dataclasses import dataclass
from math import inf
from typing import Any, Protocol

from paxos_ray.client.encodable import PLACEHOLDER, encodable
from paxos_ray.client.response import Response
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import OperationFailed
from paxos_ray.machines.operations import Operation, encode_batch
from paxos_ray.machines.replies import ACKNOWLEDGED, ERROR, EXPIRED, GAP, OK, RAISED, Reply
from paxos_ray.machines.user_code.changed_classes import receiver
from paxos_ray.wire.errors import InvalidArgument, OutcomeUnknown

BATCH = 2_000
"""The maximum number of new operations per call."""

BATCH_BYTES = 1 << 20
"""The maximum total size of the new operations in a call, in bytes.

A single operation that exceeds it is still sent. See `flow_control.weigh`.
"""

WINDOW = 8
"""The maximum number of pending batches. After a failure, they are all resent in one call."""

DISTANT_WINDOW = 64
"""The maximum number of pending batches when the relay is distant.

Together, they hold no more than `WINDOW` full batches would.
"""

PIPELINE_AT = 256
"""How many waiting operations justify a second call while the first is in progress."""


@dataclass(slots=True, eq=False)
class WriteBatch:
    """The operations in one call, with consecutive sequence numbers starting at `first`."""

    first: int
    operations: list[Operation]
    responses: list[Response[Any]]
    weight: int = 0  # the size of the operations in bytes
    answered: bool = False
    repeated: bool = False

    def drop_unencodable(self) -> None:
        """Fail each operation that cannot be encoded, and replace it with a placeholder."""
        for index, response in enumerate(self.responses):
            try:
                self.operations[index] = encodable(self.operations[index])
            except InvalidArgument as error:
                self.operations[index] = PLACEHOLDER
                self.responses[index] = Response(response.weight)
                # A repeated operation was sent before, and may have been applied.
                response.set_error(OutcomeUnknown(str(error)) if self.repeated else error)


type Answered = tuple[Response[Any], Reply]
"""A response paired with its reply."""


def value_for(response: Response[Any], reply: Reply) -> Any:
    """Decode a reply's value using the classes of the code that made the call."""
    with receiver.set(response.receiver):
        return value_of(reply)


def deliver(response: Response[Any], reply: Reply) -> None:
    """Set the result or error of `response` from a reply."""
    try:
        value = value_for(response, reply)
    except Exception as error:  # noqa: BLE001 - the method may raise anything
        response.note_refusal(reply.status is ERROR or reply.status is RAISED)
        response.set_error(error)
    except BaseException as error:  # noqa: BLE001 - otherwise later replies would be lost
        response.set_error(OperationFailed(f"the response cannot be read: {type(error).__name__}"))
    else:
        response.set_result(value)


def deliver_all(answered: Iterable[Answered]) -> None:
    """Set the result or error of each response from its reply."""
    for response, reply in answered:
        status, value = reply
        if status is OK:
            response.set_result(value)
        elif status is ACKNOWLEDGED:
            response.set_error(
                OutcomeUnknown("the operation was applied, but its reply is no longer stored")
            )
        else:
            deliver(response, reply)


class SessionGrant(Protocol):
    """Something that a session holds. See `handles.grants`."""

    def session_ended(self, error: Exception | None) -> None:
        """Handle the session's end. `error` is None if the task that used it has returned."""


class ClientSession:
    """A session's operations, in order.

    Every operation up to sequence number `acknowledged` has been answered.

    While one batch is in flight, a second is sent if `pipeline_at` operations are waiting. If the
    relay is distant, waiting for a response costs more than batching saves, so operations are sent
    immediately.
    """

    def __init__(self, name: Position, pipeline_at: int = PIPELINE_AT) -> None:
        self.name = name
        self._pipeline_at = pipeline_at
        self.acknowledged = 0
        # The oldest pending batch and all later ones. Later batches are kept even if they have been
        # answered, because a retry must not leave a gap in the sequence numbers.
        self.unanswered: deque[WriteBatch] = deque()
        self.in_flight = 0  # calls in progress
        self.must_repeat = False  # whether all pending operations must be resent
        self.has_lost_writes = False  # whether a recovery lost acknowledged writes
        self.is_closing = False  # whether this process has asked the island to end it
        self.lifetime_s = 0.0
        self.renewed_at = 0.0  # when the latest acknowledged call was sent, on the caller's clock
        self.trusted_until = inf
        """When the session becomes *doubted*, on the wall clock, which counts a machine's sleep.

        New writes then wait for a keepalive. If the session has expired, they go to the next one
        instead of raising `OutcomeUnknown`. A session that `may_hold` something is never doubted,
        because its writes may depend on what it has lost.
        """
        self.grants: dict[Hashable, SessionGrant] = {}  # any thread may change it
        self.has_untracked = False
        """Whether it ever asked for something that `grants` omits, such as an ephemeral key."""
        self._next = 1
        self._dropped = (0, 0)  # see `dropped`

    @property
    def may_hold(self) -> bool:
        """Whether the session may own anything, as far as this process knows."""
        return self.has_untracked or bool(self.grants)

    def new(
        self,
        waiting: deque[tuple[Operation, Response[Any]]],
        is_distant: bool = False,
        apart: Collection[Response[Any]] = (),
    ) -> WriteBatch | None:
        """Take the next batch from `waiting`, or return None if nothing should be sent yet.

        The operations whose responses are in `apart` share no batch with others.
        """
        count, unanswered = len(waiting), self.unanswered
        if self.must_repeat or not count:
            return None
        if self.in_flight and not is_distant and (self.in_flight > 1 or count < self._pipeline_at):
            return None
        if unanswered and (unanswered[0].repeated or self._is_window_full(is_distant)):
            return None  # otherwise the repeated call would grow with each failure
        operation, response = waiting.popleft()
        batch = WriteBatch(self._next, [operation], [response], response.weight)
        for _ in range(min(count, BATCH) - 1):
            if batch.weight + waiting[0][1].weight > BATCH_BYTES:
                break
            if apart and (waiting[0][1] in apart) != (response in apart):
                break
            operation, response = waiting.popleft()
            batch.operations.append(operation)
            batch.responses.append(response)
            batch.weight += response.weight
        self._next += len(batch.operations)
        self.unanswered.append(batch)
        return batch

    def _is_window_full(self, is_distant: bool) -> bool:
        unanswered = self.unanswered
        if not is_distant:
            return len(unanswered) >= WINDOW
        return (
            len(unanswered) >= DISTANT_WINDOW
            or self._next - unanswered[0].first > (WINDOW - 1) * BATCH
            or sum(batch.weight for batch in unanswered) > (WINDOW - 1) * BATCH_BYTES
        )

    def repeat(self) -> WriteBatch | None:
        """After a failure, merge all pending operations into a batch with no sequence gaps."""
        if not self.must_repeat or self.in_flight:
            return None
        self.must_repeat = False
        if not self.unanswered:
            return None
        merged = WriteBatch(self.unanswered[0].first, [], [], repeated=True)
        for batch in self.unanswered:
            merged.operations += batch.operations
            merged.weight += batch.weight
            # Operations that were already answered need throwaway responses.
            ignored = [Response[Any](response.weight) for response in batch.responses]
            merged.responses += ignored if batch.answered else batch.responses
        self.unanswered = deque((merged,))
        return merged

    def keepalive(self) -> WriteBatch:
        """Return an empty batch."""
        return WriteBatch(self._next, [], [])

    def single(self, operation: Operation, response: Response[Any]) -> WriteBatch:
        """Number one operation now, regardless of the window."""
        batch = WriteBatch(self._next, [operation], [response], response.weight)
        self._next += 1
        self.unanswered.append(batch)
        return batch

    def encode(self, batch: WriteBatch) -> bytes:
        """Encode a batch as a log entry body. Unencodable operations fail individually."""
        try:
            return encode_batch(self.name, batch.first, self.acknowledged, batch.operations)
        except Exception:  # noqa: BLE001 - reported to the operation's caller
            batch.drop_unencodable()
        return encode_batch(self.name, batch.first, self.acknowledged, batch.operations)

    def answer(self, batch: WriteBatch, replies: list[Reply]) -> list[Answered] | None:
        """Process the replies to a batch and return the ones to deliver now.

        Returns None if the replies show that the session has ended, either because it expired or
        because a recovery lost entries that were acknowledged to it. Raises `ValueError`, without
        changing any state, if the number of replies is wrong.
        """
        if replies and replies[0].status is EXPIRED:
            return None
        if replies and replies[-1].status is GAP:
            if batch.repeated:
                # All earlier operations were answered, so a live session would have no gap.
                self.has_lost_writes = True
                return None
            self.must_repeat = True
            return []
        answered = list(zip(batch.responses, replies, strict=True))
        batch.answered = True
        while self.unanswered and self.unanswered[0].answered:
            self._drop(self.unanswered.popleft())
        if self.unanswered:
            self.acknowledged = self.unanswered[0].first - 1
        else:
            self.acknowledged = self._next - 1
        return answered

    def take_repeatable(self) -> list[tuple[Operation, Response[Any]]]:
        """Remove and return the pending operations that should be resent in the next session."""
        taken = []
        for batch in [batch for batch in self.unanswered if not batch.answered]:
            kept = []
            for operation, response in zip(batch.operations, batch.responses, strict=True):
                if response.may_repeat is not None and response.may_repeat():
                    taken.append((operation, response))
                    batch.weight -= response.weight
                else:
                    kept.append((operation, response))
            batch.operations = [operation for operation, _ in kept]
            batch.responses = [response for _, response in kept]
        return taken

    def end(self, error: Exception) -> None:
        """Fail all pending operations with `error`."""
        self.end_grants(error)
        for batch in self.unanswered:
            for response in () if batch.answered else batch.responses:
                response.set_error(error)
            self._drop(batch)
        self.unanswered.clear()

    def end_grants(self, error: Exception | None) -> None:
        """Call `SessionGrant.session_ended` for everything that the session holds."""
        for grant in self.grants.copy().values():
            grant.session_ended(error)

    def dropped(self) -> tuple[int, int]:
        """Return the total size and number of the operations removed since the previous call."""
        dropped, self._dropped = self._dropped, (0, 0)
        return dropped

    def _drop(self, batch: WriteBatch) -> None:
        weight, calls = self._dropped
        self._dropped = (weight + batch.weight, calls + len(batch.responses))
