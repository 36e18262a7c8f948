"""A request for scattered items of a collection.

It is a `PageRequest` for the range that spans its keys, whose page may leave out the other items.
Code that passes requests on, or lays changes over their pages, therefore needs no special case, and
a reader that returns an ordinary page of the range is only slower. The store never sees the keys.
"""

from collections.abc import Sequence
from typing import Any, Self

from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest, after

_ONE_ITEM = 1  # a `limit_bytes`: every page has at least one item


class KeysRequest(PageRequest):
    """Requests those of the sorted `keys` that are in the range [`start`, `end`)."""

    keys: tuple[str, ...]

    @classmethod
    def of(cls, collection: int, keys: Sequence[str]) -> Self:
        """Return the request for these sorted keys."""
        request = cls(collection, keys[0], after(keys[-1]), False, _ONE_ITEM)
        request.keys = tuple(keys)
        return request

    def __eq__(self, other: object) -> bool:
        return isinstance(other, KeysRequest) and (*self, self.keys) == (*other, other.keys)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash((*self, self.keys))

    def _replace(self, /, **fields: Any) -> Self:
        changed = super()._replace(**fields)
        changed.keys = self.keys
        return changed

    def split(self) -> list[PageRequest]:
        """Return an ordinary request for each key."""
        keys = (key for key in self.keys if self.start <= key < self.end)
        return [PageRequest(self.collection, key, after(key), False, _ONE_ITEM) for key in keys]

    def join(self, pages: Sequence[ItemsPage]) -> ItemsPage:
        """Combine the pages for the requests from `split`."""
        keys = [key for page in pages for key in page.keys]
        items = [item for page in pages for item in page.items]
        return ItemsPage(self.start, self.end, keys, items)
