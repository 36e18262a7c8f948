"""The handle of maps with large values."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator
from typing import Any

from paxos_ray.client import feature_level
from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import ArgumentFailed
from paxos_ray.client.large_values import CallDeadline, fetch, is_stored, send
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.handles.idempotency import IdempotencyKey, takes_key
from paxos_ray.handles.map import Map
from paxos_ray.handles.objects import check_name
from paxos_ray.machines.errors import InvalidArguments, format_error
from paxos_ray.machines.level import Feature
from paxos_ray.machines.values.checks import Duration, text
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import StorageError, UpgradeNeeded, ValueLost
from paxos_ray.wire.large_values import (
    REFERENCES_MAP,
    Content,
    PackedValue,
    by_content,
    prefix_of,
    unpack_value,
)

log = logging.getLogger("paxos_ray")

PATIENCE_S = 10.0
"""How long a reader waits for a citizen that has the value, in seconds."""

_AGAIN_S = 0.2
_PAGE = 1_000


class LargeMap:
    """A map from text keys to values that are too large for the log, such as tables, images and
    weights of models: anything that can be pickled, up to gigabytes.

    Only the keys are in the log. Each voter has a copy of each value: in Ray's object store, or, if
    the island is stored, in files. So values outlive the program that put them, and the loss of
    fewer than half of the voters. Equal values are kept once. A value is deleted soon after its
    last key.

    All methods wait, at most `timeout_s` seconds. In a coroutine, use `await
    asyncio.to_thread(models.get, "v7")`. They raise `TimedOut`, `NoQuorum`, `IslandShutDown` and
    `InvalidArgument`. The map can be passed to tasks and actors. `put`, `delete` and `clear` have
    `options(idempotency_key=…)`.
    """

    idempotency_key: IdempotencyKey | None = None
    """The key of the present call, see `takes_key`."""

    def __init__(self, client: Client, name: str) -> None:
        self._client, self._name = client, check_name(name)
        self._map = Map(client, REFERENCES_MAP)
        self._prefix = prefix_of(self._name)

    def __repr__(self) -> str:
        return f"LargeMap({self._name!r} of island {self._client.island!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return LargeMap, (self._client, self._name)

    @takes_key
    def put(
        self,
        key: str,
        value: Any,
        ttl_ms: Duration | None = None,
        ephemeral: bool = False,
        *,
        timeout_s: Duration | None = None,
    ) -> int:
        """Set the key's value, and return its new version, as `Map.put` does. `ttl_ms` is a time to
        live in ms; an `ephemeral` key is deleted when this process ends. An ObjectRef is replaced
        by its value.

        When this returns, more than half of the voters have the value. Do not change it meanwhile.
        Raises `InvalidArguments` if it cannot be pickled, `StorageError` if too few voters have
        room for it, and `UpgradeNeeded`."""
        limit = CallDeadline(f"putting {key!r}", limit_of(timeout_s))
        if ttl_ms is not None:  # before the value is sent
            ttl_ms = Map.machine.changes["put"].duration("ttl_ms", ttl_ms)
        place, value_stores = self._place(key), self._client.link.value_stores
        value, packed = self._packed(key, value, limit)
        feature_level.require(self._client, Feature.LARGE_VALUES, limit.left_s)
        try:
            self._send(packed, limit)
        except StorageError as error:
            refused = f"{key!r} ({packed.content.size:,} bytes) was not put into {self!r}"
            advice = "make room, or delete other values and wait a minute"
            raise StorageError(error.path, f"{error.why}, so {refused}: {advice}") from None
        mention = packed.content.mention
        # Equal values can have different pickles, and so different mentions.
        put = self._map.put.keyed(self._scoped_key(place, value, ttl_ms))
        version = put(place, mention, ttl_ms, ephemeral, timeout_s=limit.left_s)
        # Until now, the value could be deleted as one that no key has.
        if not is_stored(value_stores, packed.content, limit):
            self._send(packed, limit)
        return version

    def _scoped_key(self, *compared: Any) -> IdempotencyKey | None:
        """The idempotency key for `REFERENCES_MAP`, which all large maps share."""
        key = self.idempotency_key
        return key and key.within(self._prefix)._replace(compared=compared)

    def _packed(self, key: str, value: Any, limit: CallDeadline) -> tuple[Any, PackedValue]:
        """The value, which replaces an ObjectRef, and its bytes."""
        references = self._client.link.references
        if references.among((value,), {}):
            try:
                (value,), _ = references.resolved((value,), {}, limit.left_s)
            except ArgumentFailed as failed:
                raise failed.error from None
        try:
            packed = PackedValue(value)
        except Exception as error:
            raise InvalidArguments(
                f"the value of {key!r} cannot be pickled: {format_error(error)}"
            ) from error
        references.warn_of_nested(f"{self!r}.put", packed.pickle, (value,), {})
        return value, packed

    def _send(self, packed: PackedValue, limit: CallDeadline) -> None:
        while not send(self._client.link.value_stores, packed, limit):
            if limit.trouble:
                log.warning(
                    "%r: a value waits%s. It is sent again. Can they reach this process at the "
                    "address that Ray knows, ray.util.get_node_ip_address()?",
                    *(self, limit.trouble),
                )
            self._map.revision(timeout_s=limit.left_s)  # raises an error if there is no majority
            time.sleep(_AGAIN_S)

    def get(self, key: str, default: Any = None, *, timeout_s: Duration | None = None) -> Any:
        """The key's value, or `default` if it is absent: a new copy for each call.

        Raises `ValueLost` if no citizen has it any more, and what unpickling raises."""
        limit, place = CallDeadline(f"getting {key!r}", limit_of(timeout_s)), self._place(key)
        since = time.monotonic()
        while True:
            mention = self._map.get(place, timeout_s=limit.left_s)
            if mention is None:
                return default
            content = Content.mentioned(mention)
            if content is None:
                raise UpgradeNeeded(f"a later release has put {key!r} into {self!r}: install it")
            found = fetch(self._client.link.value_stores, content, limit)
            if found is not None:
                return unpack_value(found)
            if time.monotonic() - since > PATIENCE_S:
                raise ValueLost(
                    f"{self!r}: no citizen that answers has an intact copy of the value of "
                    f"{key!r}: put it again, or delete the key"
                )
            time.sleep(_AGAIN_S)

    @takes_key
    def delete(self, key: str, *, timeout_s: Duration | None = None) -> bool:
        """Delete the key. Returns whether it was there."""
        return self._map.delete.keyed(self._scoped_key())(self._place(key), timeout_s=timeout_s)

    @takes_key
    def clear(self, *, timeout_s: Duration | None = None) -> int:
        """Delete all keys. Returns how many there were."""
        return self._map.delete_prefix.keyed(self._scoped_key())(self._prefix, timeout_s=timeout_s)

    def contains(self, key: str, *, timeout_s: Duration | None = None) -> bool:
        """Whether the key exists."""
        return self._map.contains(self._place(key), timeout_s=timeout_s)

    def count(self, *, timeout_s: Duration | None = None) -> int:
        """How many keys there are."""
        return self._map.count(self._prefix, timeout_s=timeout_s)

    def sizes(self, prefix: str = "", *, timeout_s: Duration | None = None) -> dict[str, int]:
        """All keys that begin with `prefix`, in order, each with the size of its value in bytes."""
        wanted = self._prefix + ("" if prefix == "" else text("a prefix", prefix))
        found = {}
        for key, mention in pages(
            self._map, wanted, CallDeadline("reading the keys", limit_of(timeout_s))
        ):
            content = Content.mentioned(mention)
            found[key.removeprefix(self._prefix)] = 0 if content is None else content.size
        return found

    def _place(self, key: str) -> str:
        return self._prefix + text("a key", key)


def referenced_values(client: Client, limit_s: float | None = None) -> dict[Content, list[str]]:
    """The contents of all large values that the island keeps, each with its keys in
    `REFERENCES_MAP`."""
    return by_content(
        pages(Map(client, REFERENCES_MAP), "", CallDeadline("reading the keys", limit_s))
    )


def pages(map: Map, prefix: str, limit: CallDeadline) -> Iterator[tuple[str, Any]]:
    """The keys that begin with `prefix`, and their values, read in several calls."""
    cursor: str | None = None
    while True:
        rows, cursor = map.prefix(prefix, _PAGE, cursor, timeout_s=limit.left_s)
        yield from ((key, value) for key, value, _ in rows)
        if cursor is None:
            return


keep_names(__name__)
