"""The handle for maps with large values."""

from collections.abc import Iterator
from typing import Any

from paxos_ray.client import blocking
from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import ArgumentFailed
from paxos_ray.client.large_values import PATIENCE_S as PATIENCE_S
from paxos_ray.client.large_values import CallDeadline, fetch, is_lost, is_stored, send
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.handles.idempotency import IdempotencyKey, takes_key
from paxos_ray.handles.identified import Comparable
from paxos_ray.handles.map import Map
from paxos_ray.handles.objects import check_name
from paxos_ray.handles.standard import scan_pages
from paxos_ray.machines.errors import InvalidArguments, format_error
from paxos_ray.machines.level import Feature
from paxos_ray.machines.user_code.changed_classes import receiver
from paxos_ray.machines.user_code.loader import loads_in_place
from paxos_ray.machines.values.checks import Duration, text
from paxos_ray.released_names import keep_names
from paxos_ray.retry import Deadline
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import StorageError, UpgradeNeeded, ValueLost
from paxos_ray.wire.large_values import (
    REFERENCES_MAP,
    Content,
    PackedValue,
    by_content,
    prefix_of,
    unpack_value,
)

MAX_INLINE_BYTES = 1 << 10
"""A value of up to this size is stored in its reference, and needs no calls to the voters."""

_RETRY_DELAY_S = 0.2
_PAGE_KEYS = 1_000


class LargeMap(Comparable):
    """A map from string keys to values that are too large for the log.

    A value can be any picklable object up to gigabytes in size, such as a table, an image or model
    weights.

    Only the keys are stored in the log. Each voter keeps a copy of every value, in Ray's object
    store or, on a stored island, in files. Values therefore outlive the program that wrote them and
    survive the loss of fewer than half of the voters. Equal values are stored once. A value is
    deleted once no key has referred to it for a minute. The exception is a value of up to 1 KiB,
    which is stored with its key, as in a `Map`.

    All methods block for up to `timeout_s` seconds and can raise `TimedOut`, `NoQuorum`,
    `IslandShutDown` or `InvalidArgument`. In a coroutine, use `await asyncio.to_thread(models.get,
    "v7")`. You can pass the map to tasks and actors. `put`, `delete` and `clear` support
    `options(idempotency_key=…)`. Large arrays are pickled and unpickled without being copied.

    Example:
        ```python
        models = island.large_map("models")
        models.put("v7", bytes(1_000_000))
        print(len(models.get("v7")))  # 1000000
        ```

    #### Verification and repair

    Voters verify their copies on every read, after every start, and daily. New citizens fetch their
    copies from the others, as shown in `Island.status`. A citizen that is leaving gracefully waits
    for this transfer, except for values that are lost. A damaged or missing copy is replaced from
    another voter. If no voter has a copy, the status and the coordinator's log list the affected
    keys.
    """

    idempotency_key: IdempotencyKey | None = None
    """The current call's idempotency key. See `takes_key`."""

    def __init__(self, client: Client, name: str) -> None:
        self._client, self._name = client, check_name(name)
        self._map = Map(client, REFERENCES_MAP)
        self._prefix = prefix_of(self._name)

    def __repr__(self) -> str:
        return f"LargeMap({self._name!r} of island {self._client.island!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return LargeMap, (self._client, self._name)

    def _referent(self) -> tuple[object, ...]:
        return LargeMap, self._name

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
        """Set a key's value and return its new version, like `Map.put`.

        When this method returns, more than half of the voters have the value.

        Args:
            key: The key to set.
            value: Any picklable object. Do not modify it during the call. An ObjectRef is replaced
                with its value.
            ttl_ms: Time to live, in milliseconds. By default, the key does not expire.
            ephemeral: Delete the key when this process exits. Defaults to False.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Raises:
            InvalidArguments: The value cannot be pickled.
            StorageError: Too few voters have enough space for the value.

        #### Network access

        On Ray, the voters fetch the value from this process, so they must be able to reach the
        address that Ray has for it. If they cannot, this method logs a warning and retries until
        `timeout_s` expires.
        """
        deadline = CallDeadline(f"putting {key!r}", limit_of(timeout_s))
        if ttl_ms is not None:  # validate before sending the value
            ttl_ms = Map.machine.changes["put"].duration("ttl_ms", ttl_ms)
        map_key, value_stores = self._map_key(key), self._client.link.value_stores
        value, packed = self._pack(key, value, deadline)
        # Equal values can have different pickles, and therefore different references.
        put = self._map.put.keyed(self._scoped_key(map_key, value, ttl_ms))
        if packed.content.size <= MAX_INLINE_BYTES and self._client.level >= Feature.INLINE_VALUES:
            inline = packed.inlined().reference
            return put(map_key, inline, ttl_ms, ephemeral, timeout_s=deadline.left_s)
        try:
            self._send(packed, deadline)
        except StorageError as error:
            if self.idempotency_key and self.idempotency_key.on_sent:
                self.idempotency_key.on_sent(None)
            refused = f"{key!r} ({packed.content.size:,} bytes) was not put into {self!r}"
            advice = "make room, or delete other values and wait a minute"
            raise StorageError(error.path, f"{error.why}, so {refused}: {advice}") from None
        reference = packed.content.reference
        version = put(map_key, reference, ttl_ms, ephemeral, timeout_s=deadline.left_s)
        # The value was unreferenced until the key was written, so it may have been deleted.
        if not is_stored(value_stores, packed.content, deadline):
            self._send(packed, deadline)
        return version

    def _keyed_method(self, name: str) -> Any:
        """Return the method that makes the change for the `takes_key` method `name`."""
        return self._map.delete_prefix if name == "clear" else getattr(self._map, name)

    def _scoped_key(self, *compared: Any) -> IdempotencyKey | None:
        """Return the idempotency key to use in `REFERENCES_MAP`, which all large maps share."""
        key = self.idempotency_key
        return key and key.within(self._prefix).comparing(compared)

    def _pack(self, key: str, value: Any, deadline: CallDeadline) -> tuple[Any, PackedValue]:
        """Resolve the value if it is an ObjectRef and return it with its serialized form."""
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
        references.check_shareable(f"{self!r}.put", packed.pickle)
        return value, packed

    def _send(self, packed: PackedValue, deadline: CallDeadline) -> None:
        while not send(self._client.link.value_stores, packed, deadline):
            if deadline.trouble and not self._client.is_remote:
                log.warning(
                    "%r: a value is not stored yet%s. Retrying. Check that the voters can reach "
                    "this process at its Ray address, ray.util.get_node_ip_address()",
                    *(self, deadline.trouble),
                )
            self._map.revision(timeout_s=deadline.left_s)  # raises an error if there is no majority
            blocking.sleep(_RETRY_DELAY_S)

    def get(self, key: str, default: Any = None, *, timeout_s: Duration | None = None) -> Any:
        """Return a fresh copy of a key's value.

        Unpickling errors propagate to the caller.

        Args:
            key: The key to read.
            default: The value to return if the key does not exist. Defaults to None.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Raises:
            ValueLost: No citizen has the value anymore.
        """
        deadline = CallDeadline(f"getting {key!r}", limit_of(timeout_s))
        map_key = self._map_key(key)
        patience = Deadline(PATIENCE_S)
        loads = code.load_large if (code := receiver.get()) else loads_in_place
        while True:
            reference = self._map.get(map_key, timeout_s=deadline.left_s)
            if reference is None:
                return default
            content = self._content(key, reference)
            if inline := content.inline:
                return unpack_value(bytearray(inline), loads)
            value_stores = self._client.link.value_stores
            pickled = fetch(value_stores, content, deadline)
            if pickled is not None:
                return unpack_value(pickled, loads)
            if patience.expired and is_lost(value_stores, content, deadline):
                raise ValueLost(
                    f"{self!r}: no reachable citizen has an intact copy of the value of {key!r}: "
                    "put it again, or delete the key"
                )
            blocking.sleep(_RETRY_DELAY_S)

    @takes_key
    def delete(self, key: str, *, timeout_s: Duration | None = None) -> bool:
        """Delete a key and return whether it existed.

        Args:
            key: The key to delete.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
        return self._map.delete.keyed(self._scoped_key())(self._map_key(key), timeout_s=timeout_s)

    @takes_key
    def clear(self, *, timeout_s: Duration | None = None) -> int:
        """Delete all keys and return how many were deleted.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
        return self._map.delete_prefix.keyed(self._scoped_key())(self._prefix, timeout_s=timeout_s)

    def contains(self, key: str, *, timeout_s: Duration | None = None) -> bool:
        """Return whether a key exists.

        Args:
            key: The key to look up.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
        return self._map.contains(self._map_key(key), timeout_s=timeout_s)

    def count(self, *, timeout_s: Duration | None = None) -> int:
        """Return the number of keys.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
        return self._map.count(self._prefix, timeout_s=timeout_s)

    def sizes(self, prefix: str = "", *, timeout_s: Duration | None = None) -> dict[str, int]:
        """Return the stored size of each key's value in bytes, in key order.

        This is the size of the value's pickle, with a header and padding of up to about 128 bytes.

        Args:
            prefix: Include only keys that start with this prefix. By default, includes all keys.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
        map_prefix = self._prefix + ("" if prefix == "" else text("a prefix", prefix))
        sizes = {}
        deadline = CallDeadline("reading the keys", limit_of(timeout_s))
        for map_key, reference in _read_entries(self._map, map_prefix, deadline):
            key = map_key.removeprefix(self._prefix)
            sizes[key] = self._content(key, reference).size
        return sizes

    def _content(self, key: str, reference: Any) -> Content:
        if content := Content.from_reference(reference):
            return content
        raise UpgradeNeeded(
            f"a later release wrote {key!r} to {self!r}: install that release to read it"
        )

    def _map_key(self, key: str) -> str:
        return self._prefix + text("a key", key)


def referenced_values(client: Client, limit_s: float | None = None) -> dict[Content, list[str]]:
    """Map the `Content` of each large value on the island to its keys in `REFERENCES_MAP`."""
    deadline = CallDeadline("reading the keys", limit_s)
    return by_content(_read_entries(Map(client, REFERENCES_MAP), "", deadline))


def _read_entries(map: Map, prefix: str, deadline: CallDeadline) -> Iterator[tuple[str, Any]]:
    """Yield the keys that start with `prefix` and their values, reading page by page."""
    rows = scan_pages(lambda at: map.prefix(prefix, _PAGE_KEYS, at, timeout_s=deadline.left_s))
    return ((key, value) for key, value, _ in rows)


keep_names(__name__)
