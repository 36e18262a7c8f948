"""A host's commits and reads. Each kind is collected while one is in progress, and sent
together."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from paxos_ray.durable.host.slots import BATCH_BYTES, Batch, Slot
from paxos_ray.durable.protocol import IslandPort
from paxos_ray.wire.errors import OutcomeUnknown

MAX_COMMITS: Final = 4
"""The most commits in progress. A second one is only sent if it has its full size."""

MAX_LINGER_S: Final = 0.05
"""While turns wait to run, a commit that is not full waits, too: as long as they have, and at most
this time. A commit takes as much CPU time as a method that computes for a few milliseconds."""

MAX_REQUESTS: Final = 2_000
"""The most requests in one read."""

_ROWS = ("handled", "timers", "messages", "starts", "results")

_Request = tuple[tuple[Any, ...], Slot | None, Callable[[Any], None]]


class StoreClient:
    """The connection of the host `host` to the store called `name`.

    `on_commit` gets each batch with whether it is known to be accepted, `on_news` the rest of the
    answer, and `on_error` an error after which the host cannot continue."""

    def __init__(
        self,
        name: str,
        host: str,
        island: IslandPort,
        on_commit: Callable[[Slot, Batch, bool], None],
        on_news: Callable[[list[str], dict[str, int]], None],
        on_error: Callable[[Exception], None],
        batch_bytes: int = BATCH_BYTES,
    ) -> None:
        self._name, self._host, self._island = name, host, island
        self._on_commit, self._on_news, self._on_error = on_commit, on_news, on_error
        self._batch_bytes = batch_bytes
        self._unsent: dict[Slot, None] = {}
        self._commits = 0
        self._committed_at = float("-inf")
        self._requests: deque[_Request] = deque()
        self._reading = False
        self.unsent_bytes = 0
        """The size of the outcomes that were not sent yet. The host adds each outcome's size."""

    @property
    def idle(self) -> bool:
        """Whether nothing waits or is in progress."""
        return not (self._unsent or self._commits or self._requests or self._reading)

    def batch(self, slot: Slot) -> Batch:
        """The batch that takes the next outcome of this slot."""
        batches = slot.batches
        if not batches or batches[-1].number <= slot.sent or batches[-1].size >= self._batch_bytes:
            batches.append(Batch(slot.committed + len(batches) + 1))
            self._unsent[slot] = None
        return batches[-1]

    def fetch(
        self, request: tuple[Any, ...], slot: Slot | None, then: Callable[[Any], None]
    ) -> None:
        """Have `then` called with the answer of a linearizable read that begins later, unless the
        slot is forgotten by then. See `ActorStore.fetch` for the requests."""
        self._requests.append((request, slot, then))

    def write(self, method: str, slots: list[int], then: Callable[[Any], None]) -> None:
        """Claim or release slots. `then` gets the answer; None if that is unknown."""

        def done(answer: Any, error: Exception | None) -> None:
            if self._goes_on(error):
                then(answer)

        self._island.write((self._name, f"actors.{method}", (self._host, slots)), 0, done)

    def flush(self, now: float, backlog_s: float) -> None:
        """Send what can be sent. The next turn has been waiting to run for `backlog_s` seconds."""
        lingers = now - self._committed_at < min(backlog_s, MAX_LINGER_S)
        while self._unsent and (
            not (self._commits or lingers)
            or (self._commits < MAX_COMMITS and self.unsent_bytes >= self._batch_bytes)
        ):
            self._committed_at = now
            self._commit()
        if self._requests and not self._reading:
            count = min(len(self._requests), MAX_REQUESTS)
            taken = [self._requests.popleft() for _ in range(count)]
            self._reading = True
            query = self._name, "actors.fetch", ([request for request, _, _ in taken],)
            self._island.read(query, partial(self._on_fetched, taken))

    def _commit(self) -> None:
        taken: list[tuple[Slot, Batch]] = []
        size = 0
        for slot in list(self._unsent):
            if size >= self._batch_bytes:
                break
            batch = slot.batches[slot.sent - slot.committed]
            slot.sent += 1
            del self._unsent[slot]
            if batch is not slot.batches[-1]:
                self._unsent[slot] = None  # behind the others
            self.unsent_bytes -= batch.size
            if not slot.forgotten:
                size += batch.size
                taken.append((slot, batch))
        if taken:
            self._commits += 1
            operation = self._name, "actors.commit", (self._host, *_rows(taken))
            self._island.write(operation, size, partial(self._on_committed, taken))

    def _on_committed(
        self, taken: list[tuple[Slot, Batch]], answer: Any, error: Exception | None
    ) -> None:
        self._commits -= 1
        if not self._goes_on(error):
            return
        accepted = () if answer is None else frozenset(answer[0])
        for slot, batch in taken:
            if not slot.forgotten:
                self._on_commit(slot, batch, slot.index in accepted)
        if answer is not None:
            self._on_news(*answer[1:])

    def _on_fetched(self, taken: list[_Request], answers: Any, error: Exception | None) -> None:
        self._reading = False
        if not self._goes_on(error):
            return
        self._requests.extendleft(reversed(taken[len(answers or ()) :]))
        for (_, slot, then), answer in zip(taken, answers or (), strict=False):
            if slot is None or not slot.forgotten:
                then(answer)

    def _goes_on(self, error: Exception | None) -> bool:
        if error is None or isinstance(error, OutcomeUnknown):
            return True
        self._on_error(error)
        return False


def _rows(taken: list[tuple[Slot, Batch]]) -> list[list[tuple[Any, ...]]]:
    """The arguments of `ActorStore.commit` for these batches, from `slots` on."""
    slots = [(slot.index, slot.epoch, batch.number) for slot, batch in taken]
    states = [row for _, batch in taken for row in batch.states.values()]
    replies = [
        (slot.index, stream.caller.id, stream.mark, tuple(replies), tuple(replies.values()))
        for slot, batch in taken
        for stream, replies in batch.replies.items()
    ]
    others: dict[str, list[tuple[Any, ...]]] = {kind: [] for kind in _ROWS}
    for slot, batch in taken:
        for kind, rows in batch.rows.items():
            others[kind] += [(slot.index, *row) for row in rows]
    return [slots, states, replies, *others.values()]
