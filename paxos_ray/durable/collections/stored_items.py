"""Reads a collection's items from the island without loading any user code."""

from functools import cache, partial
from typing import Any, Final, cast

from paxos_ray.client.client import Client
from paxos_ray.durable.calling.packed_items import PackReader
from paxos_ray.durable.data.deployment_fields import Layouts
from paxos_ray.durable.inspection import StoredCollection, inspection_of, load_without_code
from paxos_ray.machines.actors.calls import Store, StoreReader
from paxos_ray.machines.actors.schema import item_rows
from paxos_ray.machines.actors.schema.item_rows import END, FIRST_ITEM, PageRequest
from paxos_ray.machines.actors.schema.keys import ActorKey, decode_key, encode_key
from paxos_ray.machines.values.checks import integer
from paxos_ray.wire.errors import InvalidArgument

_GUESSED_ITEM_BYTES: Final = 1_000


def read_items(
    client: Client,
    ask: StoreReader,
    key: ActorKey,
    name: str,
    after: ActorKey | None,
    limit: int,
    reverse: bool,
) -> dict[Any, Any]:
    """Implement `Actors.inspect_items`. `ask` sends a query to the store."""
    actor = encode_key(key)
    deployment = cast(Layouts, ask(Store.deployment, ["class", "layouts"]))
    collections = inspection_of(key, ask(Store.inspect, actor), deployment).collections
    collection = collections.get(name)
    if collection is None:
        others = f". Available: {', '.join(list(collections)[:20])}" if collections else ""
        raise InvalidArgument(f"the actor {key!r} has no collection {name!r}{others}")

    read = partial(PackReader(client).stored_page, ask, actor)

    @cache
    def code_of(code_key: str) -> bytes:
        request = PageRequest(collection.number, code_key, item_rows.after(code_key), False, 1)
        return b"".join(item.packed for item in read(request).items)

    start, end = _bounds(collection, after, reverse)
    found: dict[Any, Any] = {}
    while start < end and len(found) < limit:
        request = PageRequest(collection.number, start, end, reverse, limit * _GUESSED_ITEM_BYTES)
        page = read(request)
        rows = sorted(zip(page.keys, page.items, strict=True), reverse=reverse)
        for encoded, item in rows[: limit - len(found)]:
            place: Any = decode_key(encoded)
            if collection.kind == "list":
                place -= collection.first
            found[place] = load_without_code(item.packed, deployment, item.version, code_of=code_of)
        if reverse:
            end = page.start
        else:
            start = page.end
    return found


def _bounds(collection: StoredCollection, after: ActorKey | None, reverse: bool) -> tuple[str, str]:
    """Return the range of encoded keys to read.

    The range excludes drafts, which are stored in an empty collection or past the end of a list.
    """
    if collection.kind == "list":
        start = encode_key(collection.first)
        end = encode_key(collection.first + collection.length)
        if after is not None:
            after = collection.first + integer("after", after, 0)
    else:
        start = FIRST_ITEM
        end = END if collection.length else FIRST_ITEM
    if after is None:
        return start, end
    last = encode_key(after, "after")
    if reverse:
        return start, min(end, last)
    return max(start, item_rows.after(last)), end
