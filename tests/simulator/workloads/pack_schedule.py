"""The `packs` workload: `actors`, with most item changes stored in packs.

The store, the commits and the layout of packs are real. The voters' files are one dictionary, which
loses a pack as soon as the state does not refer to it. A host can die after any of its commits.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, override
from zlib import crc32

from paxos_ray.durable.data.protocol import Done
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.packing import Packer, PackSizes, to_move
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.machines.actors.calls import Store, StoreReader, wire_name
from paxos_ray.machines.actors.runs.values import LENT, PACKS, REFERENCES_MAP, key_of_value
from paxos_ray.machines.actors.schema.item_rows import (
    END,
    NONCE_BYTES,
    PACKED,
    ItemsPage,
    ItemsRow,
    PageRequest,
    Pointer,
    StoredItem,
    Survivors,
)
from paxos_ray.machines.actors.schema.rows import named, plain_row
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.operations import Operation, split_fields
from paxos_ray.machines.standard.map import Map
from paxos_ray.wire.large_values import digest_of
from tests.simulator.workloads.actor_collections import ITEMS, Contents, check_stored
from tests.simulator.workloads.actor_island import ActorIsland
from tests.simulator.workloads.actor_ledger import GROUP, Ledger
from tests.simulator.workloads.actor_processes import HostProcess
from tests.simulator.workloads.actor_schedule import RATES, ActorSchedule
from tests.simulator.world.monitor import Violation

PACK_RATES: Final = {"die between commits": 0.3, "loan ends": 0.2}
"""The maximum probabilities of this workload's own events."""

_MOVED_BYTES: Final = 1 << 20


class PackIsland(ActorIsland):
    """An island whose actors always have collections. `files` holds the packs by digest."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.contents = {0: Contents([], {})}
        self.files: dict[str, bytes] = {}
        self.after_entry = self._delete_unreferenced

    def referenced(self, prefix: str) -> list[str]:
        """Return the digests of the packs that have a key with this prefix."""
        references = self.replica.standard(REFERENCES_MAP, Map)
        rows, _ = ((), False) if references is None else references.prefix(prefix)
        return [digest for _, digest, _ in rows]

    def item_at(self, encoded: bytes) -> StoredItem:
        """Read a packed item, or raise `LookupError` if its pack is gone."""
        pointer = Pointer.decode(encoded)
        item = self.files[pointer.digest][pointer.offset : pointer.offset + pointer.length]
        if crc32(item) != pointer.checksum:
            raise Violation(ITEMS, f"{pointer} points to other bytes")
        return StoredItem(pointer.version, item)

    def resolve(self, page: ItemsPage) -> ItemsPage:
        """Return a page with items in place of its pointers. See `item_at`."""
        items = [self.item_at(i.packed) if i.version == PACKED else i for i in page.items]
        return page._replace(items=items)

    @override
    def check_items(self, is_at_rest: bool) -> None:
        assert self.contents is not None
        ask = StoreReader(GROUP, self._read_resolved)
        for key, states in self.ledger.history.items():
            check_stored(ask, key, self.contents[states[-1]], is_at_rest)
        pointers = [pointer for key in self.ledger.history for pointer in self._pointers_of(key)]
        used = sorted({pointer.digest for pointer in pointers})
        if (kept := self.referenced(PACKS)) != used:
            raise Violation(ITEMS, f"the island keeps the packs {kept}, but items are in {used}")
        store = self.replica.standard(GROUP, ActorStore)
        counted = 0 if store is None else store.tables.packs.content_bytes
        if counted != (size := sum(pointer.length for pointer in pointers)):
            raise Violation(ITEMS, f"the store counts {counted} packed bytes, not {size}")

    def _pointers_of(self, key: str) -> list[Pointer]:
        pointers = []
        for number in self.ask(Store.inspect, key)["collections"]:
            request = plain_row(PageRequest(number, "", END, False, _MOVED_BYTES))
            page = ItemsPage.parse(self.ask(Store.items, key, request))
            pointers += [Pointer.decode(i.packed) for i in page.items if i.version == PACKED]
        return pointers

    def _read_resolved(self, query: Operation) -> Any:
        answer = self.read(query)
        _, method, _ = query
        try:
            is_page = method == wire_name(Store.items)
            return self.resolve(ItemsPage.parse(answer)).plain() if is_page else answer
        except LookupError as error:
            raise Violation(ITEMS, f"the pack {error} of a stored item is gone") from None

    def _delete_unreferenced(self, _: Operation | None) -> None:
        try:
            self.files = {digest: self.files[digest] for digest in self.referenced("")}
        except KeyError:
            raise Violation(ITEMS, "the state refers to a pack that was deleted") from None


class PackingHost(HostProcess):
    """A host that packs its turns' items with the given `sizes`, like `ItemPacker`."""

    island: PackIsland
    sizes = PackSizes()

    @override
    def _finish(self, turn: Turn, outcome: Outcome) -> None:
        if not outcome.items or outcome.is_query or turn.actor.slot.forgotten:
            super()._finish(turn, outcome)
        else:
            then = partial(self._pack, turn, outcome)
            self.host.store.load_survivors(turn.actor, _MOVED_BYTES, then)

    def _pack(self, turn: Turn, outcome: Outcome, survivors: list[Survivors]) -> None:
        island = self.island
        packer = Packer(self.sizes, partial(island.random.randbytes, NONCE_BYTES), self._lend)
        moved = []
        for collection, pointers in to_move(survivors, outcome.items).items():
            try:
                items = {key: island.item_at(pointer) for key, pointer in pointers.items()}
            except LookupError:  # the slot has a new owner, or the turn was cancelled
                continue
            moved += packer.move(collection, items)
            island.ledger.counts["compaction"] += 1
        packed = [*moved, *packer.pack(outcome.items, outcome.version)]
        super()._finish(turn, outcome._replace(packed=packed))

    def _lend(self, parts: list[bytes]) -> str:
        island = self.island
        digest = digest_of(iter(parts))
        key = key_of_value(LENT, digest)
        island.files[digest] = b"".join(parts)
        island.ledger.counts["pack"] += 1
        self._session.apply((REFERENCES_MAP, "map.put", (key, digest, None, True)))
        if island.ledger.happens("loan ends"):
            self.clock.after(island.delay(), island.apply, (REFERENCES_MAP, "map.delete", (key,)))
        return digest

    @override
    def _resolve(self, page: ItemsPage) -> ItemsPage | None:
        try:
            return self.island.resolve(page)
        except LookupError:
            self.island.ledger.counts["overtaken read"] += 1
            return None

    @override
    def write(self, operation: Operation, size: int, done: Done) -> None:
        if not self.alive:
            return
        super().write(operation, size, done)
        _, method, arguments = operation
        if method == wire_name(Store.commit_turns):
            _, fields = split_fields(arguments)
            has_drafts = any(row.is_draft for row in named(ItemsRow, fields.get("items", ())))
            if has_drafts and self.island.ledger.happens("die between commits"):
                self.kill()


class PackSchedule(ActorSchedule):
    """A seed's `packs` schedule. `note` is called with a line for each event."""

    def __init__(self, seed: int, note: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, note)
        choice = self._random.choice
        # An item's pickle has about 20 bytes.
        self._sizes = PackSizes(choice((0, 0, 30)), choice((1, 20)), 1, choice((1, 60, 1_000)))

    @override
    def _new_island(self, delay_ms: int, note: Callable[[str], None] | None) -> ActorIsland:
        ledger = Ledger(self._random, self._keys, self._draw_rates(RATES | PACK_RATES))
        return PackIsland(self._random, ledger, delay_ms, self._publish, note)

    @override
    def _new_host(self, id: str, version: int) -> HostProcess:
        host = PackingHost(self._island, id, version, self._settings, self._batch_bytes)
        host.sizes = self._sizes
        return host
