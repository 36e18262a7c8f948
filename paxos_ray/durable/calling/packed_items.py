"""Reads the items that a page only points to. See `machines.actors.turns.items`.

The methods in this module block while they transfer data.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Final
from zlib import crc32

from paxos_ray.client import blocking
from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import RemoteCall
from paxos_ray.client.large_values import PIECES_AHEAD, CallDeadline, is_lost
from paxos_ray.machines.actors.calls import Store, StoreReader
from paxos_ray.machines.actors.schema.item_rows import (
    PACKED,
    ItemsPage,
    PageRequest,
    Pointer,
    StoredItem,
)
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import ValueLost
from paxos_ray.wire.large_values import PIECE_BYTES, Content
from paxos_ray.wire.requests import ReadValueParts

_ANSWER_TIMEOUT_S: Final = 5.0
_OUTSIDE_TIMEOUT_S: Final = 60.0
_RETRY_DELAY_S: Final = 0.2


class PackReader:
    """Fetches packed items from the voters. Thread-safe."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._voters: tuple[str, ...] = ()  # in the order to ask them, until none has an item

    def stored_page(self, ask: StoreReader, key: str, request: PageRequest) -> ItemsPage:
        """Read a page of the actor with this encoded key from outside its host. See `page`."""

        def read() -> ItemsPage:
            return ItemsPage.parse(ask(Store.items, key, plain_row(request)))

        return self.page(read, _OUTSIDE_TIMEOUT_S)

    def page(self, read: Callable[[], ItemsPage], limit_s: float | None = None) -> ItemsPage:
        """Call `read`, and return its page with items in place of pointers.

        A pack is deleted as soon as its items are replaced, so the page is read again if one is
        missing. Can raise `ValueLost` or `TimedOut`.
        """
        page = read()
        if PACKED not in dict(page.items):
            return page
        from paxos_ray.handles import large_map

        deadline = CallDeadline("reading packed items", limit_s)
        patience = Deadline(large_map.PATIENCE_S)
        found: dict[bytes, StoredItem] = {}
        earlier: list[bytes] = []
        while missing := _missing_in(page, found):
            if missing == earlier:
                self._wait_for(Pointer.decode(missing[0]), patience, deadline)
            found |= self.fetch(missing, deadline)
            if earlier := _missing_in(page, found):
                page = read()
        items = [found[item.packed] if item.version == PACKED else item for item in page.items]
        return page._replace(items=items)

    def fetch(self, pointers: Iterable[bytes], deadline: CallDeadline) -> dict[bytes, StoredItem]:
        """Return the items by pointer, omitting those that no responsive voter has intact."""
        wanted = {Pointer.decode(encoded): encoded for encoded in pointers}
        found: dict[bytes, StoredItem] = {}
        if not self._voters:
            _, living = self._client.link.value_stores.voters(deadline.within(_ANSWER_TIMEOUT_S))
            self._voters = *living[1:], *living[:1]  # the leader is the last resort
        voters = self._voters
        for index, id in enumerate(voters):
            for pointer, item in self._fetch_from(id, sorted(wanted), deadline):
                found[wanted.pop(pointer)] = StoredItem(pointer.version, item)
            if not wanted:
                self._voters = *voters[index:], *voters[:index]
                return found
        self._voters = ()
        return found

    def _fetch_from(
        self, id: str, pointers: list[Pointer], deadline: CallDeadline
    ) -> Iterator[tuple[Pointer, bytes]]:
        stores = self._client.link.value_stores
        calls: deque[tuple[list[Pointer], RemoteCall]] = deque()
        for batch in chain(_batches(pointers), [None]):
            if batch is not None:
                spans = tuple((each.offset, each.length) for each in batch)
                request = ReadValueParts(content=tuple(_content_of(batch[0])), spans=spans)
                calls.append((batch, stores.ask(id, request)))
            while len(calls) > (0 if batch is None else PIECES_AHEAD):
                asked, call = calls.popleft()
                content = _content_of(asked[0])
                items = deadline.result(call, _ANSWER_TIMEOUT_S + content.verify_s)
                if items is None:  # the citizen did not respond
                    return
                for pointer, item in zip(asked, items, strict=False):
                    if crc32(item) == pointer.checksum:
                        yield pointer, item
                    else:  # a citizen checks whole pieces, and then has its copy replaced
                        for offset in pointer.offset, pointer.offset + pointer.length - 1:
                            stores.read(id, content, offset // content.piece_bytes)

    def _wait_for(self, pointer: Pointer, patience: Deadline, deadline: CallDeadline) -> None:
        """Pause before asking for a pack again, or raise if that is futile."""
        stores = self._client.link.value_stores
        if patience.expired and is_lost(stores, _content_of(pointer), deadline):
            raise ValueLost(
                f"no citizen has a large value ({pointer.pack_size:,} bytes) with this actor's "
                "items. Restore a backup, or delete the actor"
            )
        if (error := self._client.closed_by) is not None:
            raise error
        blocking.sleep(_RETRY_DELAY_S)


def _missing_in(page: ItemsPage, found: dict[bytes, StoredItem]) -> list[bytes]:
    return [item for version, item in page.items if version == PACKED and item not in found]


def _content_of(pointer: Pointer) -> Content:
    return Content(pointer.digest, pointer.pack_size)


def _batches(pointers: list[Pointer]) -> Iterator[list[Pointer]]:
    """Split sorted pointers into lists for one pack and about one piece's worth of bytes."""
    batch: list[Pointer] = []
    size = 0
    for pointer in pointers:
        if batch and (size >= PIECE_BYTES or pointer.digest != batch[0].digest):
            yield batch
            batch, size = [], 0
        batch.append(pointer)
        size += pointer.length
    if batch:
        yield batch
