"""Checks the real `DurableList` and `DurableDict` against a list and a dict.

A simulated turn has no thread that could wait for a page, so an operation that needs one is
interrupted and restarts when the page arrives. Operations read before they write.
"""

import pickle
from collections.abc import Callable
from copy import deepcopy
from random import Random
from typing import Any, Final, NamedTuple

from paxos_ray.durable.collections.base import Reference
from paxos_ray.durable.collections.dict import DurableDict
from paxos_ray.durable.collections.list import DurableList
from paxos_ray.durable.collections.owner import ActorCollections
from paxos_ray.durable.collections.table import ItemTable
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.machines.actors.calls import Store, StoreReader
from paxos_ray.machines.actors.schema.item_rows import END, ItemsPage, PageRequest, StoredItem
from paxos_ray.machines.actors.schema.keys import decode_key, encode_key
from paxos_ray.machines.actors.schema.rows import plain_row
from tests.simulator.world.monitor import Violation

ITEMS: Final = "items"
"""The name of the check."""

_KEYS: Final = 6
_PAGE_BYTES: Final = 500  # two items

type _Operation = Callable[[Any, Any, int], object]

_READS: Final[tuple[_Operation, ...]] = (
    lambda items, _, n: list(items),
    lambda items, _, n: items[-2:],
    lambda _, table, n: sorted(table.items()),
    lambda _, table, n: table.get(n % _KEYS),
)
_WRITES: Final[tuple[_Operation, ...]] = (
    lambda items, _, n: items.append([n]),
    lambda items, _, n: items.extend([n, each] for each in range(4)),
    lambda items, _, n: items.insert(n % 3, [n]),
    lambda items, _, n: items.pop(-(n % 2)) if items else None,
    lambda items, _, n: items[n % len(items)].append(n) if items else None,
    lambda items, _, n: items.__delitem__(slice(-3)),
    lambda _, table, n: table.setdefault(n % _KEYS, []).append(n),
    lambda _, table, n: table.update({n % _KEYS: [n]}),
    lambda _, table, n: table.pop(n % _KEYS, None),
    lambda items, table, n: (items, table, [])[n % 3].clear(),
)


class Contents(NamedTuple):
    """The expected contents of a state's two collections, and its `references` to them."""

    items: list[Any]
    table: dict[int, Any]
    references: tuple[Reference, ...] = ()


class _Codec:
    version = 1

    def load(self, item: StoredItem, table: ItemTable, migration: object, loaders: object) -> Any:
        return pickle.loads(item.packed)

    def pack_changed(self, table: ItemTable, is_query: bool) -> dict[str, bytes]:
        packed = {key: pickle.dumps(value, 5) for key, value in table.touched.items()}
        return {key: new for key, new in packed.items() if new != table.stored(key).packed}


def new_collections(cache_bytes: int = 0) -> ActorCollections:
    """Create a simulated actor's collections."""
    return ActorCollections(_Codec(), cache_bytes)


class _NeedsPage(Exception):
    def __init__(self, request: PageRequest) -> None:
        self.request = request


class CollectionTurn:
    """Runs a few random collection operations in a turn.

    `contents` maps each state number to the expected contents.
    """

    def __init__(
        self, turn: Turn, is_query: bool, random: Random, contents: dict[int, Contents]
    ) -> None:
        self._turn, self._contents = turn, contents
        self._expected = deepcopy(contents[int(turn.actor.state or 0)])
        if turn.instance is None:
            owner = new_collections(random.choice((0, 1 << 20)))
            stored: list[Any] = list(map(owner.resolve, self._expected.references))
            turn.instance = owner, *(stored or (DurableList(), DurableDict()))
        self._owner, self._items, self._table = turn.instance
        self._owner.reader = self._read
        chosen = random.choices(_READS if is_query else _READS + _WRITES, k=random.randint(1, 3))
        self._left = [(operation, random.randrange(1_000)) for operation in chosen]
        self.pages: dict[PageRequest, ItemsPage] = {}

    def proceed(self) -> PageRequest | None:
        """Run the operations, or return the request for a page that `pages` is missing."""
        while self._left:
            operation, number = self._left[-1]
            try:
                result = operation(self._items, self._table, number)
            except _NeedsPage as interruption:
                return interruption.request
            except KeyError as error:
                raise Violation(ITEMS, f"a list lacks the item {error}") from None
            expected = operation(self._expected.items, self._expected.table, number)
            if result != expected or len(self._table) != len(self._expected.table):
                raise Violation(ITEMS, f"{self._turn.actor.key} reads {result}, not {expected}")
            self._left.pop()
        return None

    def finish(self, outcome: Outcome) -> Outcome:
        """Add the changes to the outcome of the turn's method."""
        owner = self._owner
        if not (outcome.state or (outcome.is_query and self._turn.actor.state)):
            self._turn.instance = None
            return outcome
        with owner:
            references = owner.refer(self._items), owner.refer(self._table)
            changes = owner.changes()
            owner.settle(changes)
        self._turn.item_bytes = owner.size
        if outcome.state:
            self._contents[int(outcome.state)] = self._expected._replace(references=references)
        return outcome._replace(items=changes)

    def _read(self, request: PageRequest) -> ItemsPage:
        request = request._replace(limit_bytes=_PAGE_BYTES)
        if request not in self.pages:
            raise _NeedsPage(request)
        return self.pages[request]


def check_stored(ask: StoreReader, key: str, expected: Contents, is_at_rest: bool) -> None:
    """Check an actor's items in the store. If `is_at_rest` is true, no drafts may remain."""
    for kind, number, first, length in expected.references:
        used = encode_key(first + length) if kind == "list" else END if length else ""
        end = END if is_at_rest else used
        request = PageRequest(number, "", end, False, 1 << 20)
        page = ItemsPage.parse(ask(Store.items, key, plain_row(request)))
        values = (pickle.loads(item.packed) for item in page.items)
        found = dict(zip(map(decode_key, page.keys), values, strict=True))
        wanted = expected.table if kind == "dict" else dict(enumerate(expected.items, first))
        if list(found.items()) != sorted(wanted.items()):
            raise Violation(ITEMS, f"the store has {found} for {key}, not {wanted}")
    numbers = sorted(each.number for each in expected.references if each.length)
    if is_at_rest and (kept := list(ask(Store.inspect, key)["collections"])) != numbers:
        raise Violation(ITEMS, f"the store has the collections {kept} of {key}, not {numbers}")
