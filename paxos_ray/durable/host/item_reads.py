"""Reads collection pages for running turns: the rule "consistent items" in `host`.

A turn must see the items as they were when it started. The store holds exactly those items once the
actor's earlier turns are committed, as long as the epoch is current, because the actor runs no
other turn in the meantime.

Only a query on a copy can be overtaken by later turns. If one of them changed a page that the query
reads, the query runs again, and the actor starts no new turns until the query finishes.
"""

from collections.abc import Callable
from typing import Final

from paxos_ray.durable.collections.table import KeysRequest
from paxos_ray.durable.host.slots import Slot, Turn
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.machines.actors.schema.item_rows import (
    END,
    EVERYTHING,
    ItemsPage,
    KeyRange,
    PageRequest,
    after,
    checksum_of_items,
)

_ALL_COLLECTIONS: Final = 0  # no collection has this number
_NOTHING: Final[KeyRange] = END, ""

Answer = Callable[[ItemsPage | None], None]


class ItemReads:
    """Reads collection pages for a host's turns.

    `repeat` is called with a query that was overtaken, and `verify_ownership` with a slot whose
    epoch has changed.
    """

    def __init__(
        self,
        store: StoreClient,
        repeat: Callable[[Turn], None],
        verify_ownership: Callable[[Slot], None],
    ) -> None:
        self._store = store
        self._repeat = repeat
        self._verify_ownership = verify_ownership
        self.copies: dict[str, dict[Turn, dict[int, KeyRange]]] = {}
        """The queries running on copies, by actor.

        For each query and collection, holds a key range that covers all later changes.
        """

    def read(self, turn: Turn, request: PageRequest, then: Answer) -> None:
        """Read a page and pass it to `then`, or pass None if the turn has ended.

        The callback might never be called if the slot is forgotten, which cancels the turn.
        """
        actor = turn.actor
        parts = request.split() if isinstance(request, KeysRequest) else [request]
        pages: list[ItemsPage] = []  # the store answers in order

        def on_page(page: ItemsPage | None) -> None:
            if page is None:  # another host has claimed the slot
                self._verify_ownership(actor.slot)
                return
            pages.append(page)
            if len(pages) == len(parts):
                self._on_pages(turn, request, pages, then)

        def load() -> None:
            for part in parts:  # these are sent in one read
                self._store.load_items(actor.slot, actor.key, part, on_page)

        actor.after_commits(load)

    def add_copy(self, turn: Turn) -> None:
        """Start tracking a query that received a copy of its actor."""
        self.copies.setdefault(turn.actor.key, {})[turn] = {}

    def remove_copy(self, turn: Turn) -> None:
        """Stop tracking a query on a copy after it ends."""
        queries = self.copies[turn.actor.key]
        del queries[turn]
        if not queries:
            del self.copies[turn.actor.key]

    def forget(self, slot: Slot) -> None:
        """Drop a forgotten slot's queries."""
        queries = [turn for of_actor in self.copies.values() for turn in of_actor]
        for turn in queries:
            if turn.actor.slot is slot:
                self.remove_copy(turn)

    def holds_back(self, key: str) -> bool:
        """Return whether this actor must wait for a repeated query before it starts a turn."""
        return any(turn.was_overtaken for turn in self.copies.get(key, ()))

    def note(self, key: str, outcome: Outcome) -> None:
        """Record which key ranges one of this actor's turns changed."""
        changed: list[tuple[int, KeyRange]] = []
        if outcome.state == b"":  # the actor was deleted
            changed.append((_ALL_COLLECTIONS, EVERYTHING))
        for changes in outcome.items:
            first_and_last = changes.keys[:1] + changes.keys[-1:]
            parts = [*changes.removed, *((each, after(each)) for each in first_and_last)]
            changed += ((changes.collection, part) for part in parts)
        for ranges in self.copies[key].values():
            for collection, (start, end) in changed:
                low, high = ranges.get(collection, _NOTHING)
                ranges[collection] = min(low, start), max(high, end)

    def _on_pages(
        self, turn: Turn, request: PageRequest, pages: list[ItemsPage], then: Answer
    ) -> None:
        actor = turn.actor
        if turn not in actor.slot.running:  # it was cancelled during the read
            then(None)
        elif actor.is_copy and self._is_overtaken(turn, request.collection, pages):
            self._repeat(turn)
            then(None)
        else:
            if not actor.is_copy:
                for page in pages:
                    read = "items", actor.key, request.collection, page.start, page.end
                    seen = checksum_of_items(page.items)
                    self._store.note_read(actor.slot, read, seen, page.size)
            then(request.join(pages) if isinstance(request, KeysRequest) else pages[0])

    def _is_overtaken(self, turn: Turn, collection: int, pages: list[ItemsPage]) -> bool:
        ranges = self.copies[turn.actor.key][turn]
        start, end = ranges.get(_ALL_COLLECTIONS) or ranges.get(collection, _NOTHING)
        return any(start < page.end and page.start < end for page in pages)
