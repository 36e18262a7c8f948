"""The handle of maps with large values."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import ArgumentFailed
from paxos_ray.client.large_values import CallDeadline, fetch, is_lost, is_stored, send
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.handles.idempotency import IdempotencyKey, takes_key
from paxos_ray.handles.map import Map
from paxos_ray.handles.objects import check_name
from paxos_ray.machines.errors import InvalidArguments, format_error
from paxos_ray.machines.pickling.changed_classes import receiver
from paxos_ray.machines.values.checks import Duration, text
from paxos_ray.released_names import keep_names
from paxos_ray.retry import Deadline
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

_RETRY_DELAY_S = 0.2
_PAGE_KEYS = 1_000


class LargeMap:
    """A map from text keys to values that are too large for the log, such as tables, images and
    weights of models: anything that can be pickled, up to gigabytes.

    Only the keys are in the log. Each voter has a copy of each value: in Ray's object store, or, if
    the island is stored, in files. So values outlive the program that put them, and the loss of
    fewer than half of the voters. Equal values are stored once. A value is deleted when no key has
    referred to it for a minute.

    All methods wait, at most `timeout_s` seconds. In a coroutine, use `await
    asyncio.to_thread(models.get, "v7")`. They raise `TimedOut`, `NoQuorum`, `IslandShutDown` and
    `InvalidArgument`. The map can be passed to tasks and actors. `put`, `delete` and `clear` have
    `options(idempotency_key=…)`.

    Large arrays are not copied on their way into and out of a pickle. The voters verify their
    copies at each read, after each start, and daily. New citizens get their copies from the others,
    which `Island.status` shows. A citizen that leaves as planned waits for that, except for values
    that are lost. A damaged or lost copy is replaced from another voter. If there is none, the
    status and the coordinator's log name the affected keys."""

    idempotency_key: IdempotencyKey | None = None
    """The key of the current call, see `takes_key`."""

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
        Raises `InvalidArguments` if it cannot be pickled, and `StorageError` if too few voters
        have room for it.

        On Ray, the voters fetch the value from this process, so they must be able to reach the
        address that Ray knows for it. If they cannot, this logs a warning, and keeps trying until
        its `timeout_s`."""
        deadline = CallDeadline(f"putting {key!r}", limit_of(timeout_s))
        if ttl_ms is not None:  # before the value is sent
            ttl_ms = Map.machine.changes["put"].duration("ttl_ms", ttl_ms)
        map_key, value_stores = self._map_key(key), self._client.link.value_stores
        value, packed = self._pack(key, value, deadline)
        try:
            self._send(packed, deadline)
        except StorageError as error:
            refused = f"{key!r} ({packed.content.size:,} bytes) was not put into {self!r}"
            advice = "make room, or delete other values and wait a minute"
            raise StorageError(error.path, f"{error.why}, so {refused}: {advice}") from None
        reference = packed.content.reference
        # Equal values can have different pickles, and so different references.
        put = self._map.put.keyed(self._scoped_key(map_key, value, ttl_ms))
        version = put(map_key, reference, ttl_ms, ephemeral, timeout_s=deadline.left_s)
        # Until the key was put, the value could have been deleted as unreferenced.
        if not is_stored(value_stores, packed.content, deadline):
            self._send(packed, deadline)
        return version

    def _scoped_key(self, *compared: Any) -> IdempotencyKey | None:
        """The idempotency key for `REFERENCES_MAP`, which all large maps share."""
        key = self.idempotency_key
        return key and key.within(self._prefix).comparing(compared)

    def _pack(self, key: str, value: Any, deadline: CallDeadline) -> tuple[Any, PackedValue]:
        """The value, which replaces an ObjectRef, and its bytes."""
        references = self._client.link.references
        if references.among((value,), {}):
            try:
                (value,), _ = references.resolved((value,), {}, deadline.left_s)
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

    def _send(self, packed: PackedValue, deadline: CallDeadline) -> None:
        while not send(self._client.link.value_stores, packed, deadline):
            if deadline.trouble and not self._client.is_folder_client:
                log.warning(
                    "%r: a value is not stored yet%s. It is sent again. Check that they can reach "
                    "this process at the address that Ray knows, ray.util.get_node_ip_address()",
                    *(self, deadline.trouble),
                )
            self._map.revision(timeout_s=deadline.left_s)  # raises an error if there is no majority
            time.sleep(_RETRY_DELAY_S)

    def get(self, key: str, default: Any = None, *, timeout_s: Duration | None = None) -> Any:
        """The key's value, or `default` if it is absent: a new copy for each call.

        Raises `ValueLost` if no citizen has it any more, and the errors of unpickling."""
        deadline = CallDeadline(f"getting {key!r}", limit_of(timeout_s))
        map_key = self._map_key(key)
        patience = Deadline(PATIENCE_S)
        while True:
            reference = self._map.get(map_key, timeout_s=deadline.left_s)
            if reference is None:
                return default
            content = Content.from_reference(reference)
            if content is None:
                raise UpgradeNeeded(f"a later release has put {key!r} into {self!r}: install it")
            pickled = fetch(self._client.link.value_stores, content, deadline)
            if pickled is not None:
                code = receiver.get()
                return unpack_value(pickled, code.load_large) if code else unpack_value(pickled)
            if patience.expired and not self._worker_may_have(content, deadline):
                raise ValueLost(
                    f"{self!r}: no citizen that answers has an intact copy of the value of "
                    f"{key!r}: put it again, or delete the key"
                )
            time.sleep(_RETRY_DELAY_S)

    def _worker_may_have(self, content: Content, deadline: CallDeadline) -> bool:
        """Whether a failed read may be due only to a restart of this client's worker."""
        client = self._client
        return client.is_folder_client and not is_lost(client.link.value_stores, content, deadline)

    @takes_key
    def delete(self, key: str, *, timeout_s: Duration | None = None) -> bool:
        """Delete the key. Returns whether it existed."""
        return self._map.delete.keyed(self._scoped_key())(self._map_key(key), timeout_s=timeout_s)

    @takes_key
    def clear(self, *, timeout_s: Duration | None = None) -> int:
        """Delete all keys. Returns how many there were."""
        return self._map.delete_prefix.keyed(self._scoped_key())(self._prefix, timeout_s=timeout_s)

    def contains(self, key: str, *, timeout_s: Duration | None = None) -> bool:
        """Whether the key exists."""
        return self._map.contains(self._map_key(key), timeout_s=timeout_s)

    def count(self, *, timeout_s: Duration | None = None) -> int:
        """The number of keys."""
        return self._map.count(self._prefix, timeout_s=timeout_s)

    def sizes(self, prefix: str = "", *, timeout_s: Duration | None = None) -> dict[str, int]:
        """All keys that begin with `prefix`, in order, each with the size of its value in bytes."""
        map_prefix = self._prefix + ("" if prefix == "" else text("a prefix", prefix))
        sizes = {}
        deadline = CallDeadline("reading the keys", limit_of(timeout_s))
        for key, reference in _read_entries(self._map, map_prefix, deadline):
            content = Content.from_reference(reference)
            sizes[key.removeprefix(self._prefix)] = 0 if content is None else content.size
        return sizes

    def _map_key(self, key: str) -> str:
        return self._prefix + text("a key", key)


def referenced_values(client: Client, limit_s: float | None = None) -> dict[Content, list[str]]:
    """The contents of all large values that the island stores, each with its keys in
    `REFERENCES_MAP`."""
    deadline = CallDeadline("reading the keys", limit_s)
    return by_content(_read_entries(Map(client, REFERENCES_MAP), "", deadline))


def _read_entries(map: Map, prefix: str, deadline: CallDeadline) -> Iterator[tuple[str, Any]]:
    """The keys that begin with `prefix`, and their values, read in several calls."""
    cursor: str | None = None
    while True:
        rows, cursor = map.prefix(prefix, _PAGE_KEYS, cursor, timeout_s=deadline.left_s)
        yield from ((key, value) for key, value, _ in rows)
        if cursor is None:
            return


keep_names(__name__)
