"""Idempotency keys: a call with a key is applied once, whichever sessions send it.

1. A key belongs to one object and is removed when the object is retired.
2. A successful call stores its key, its result, and the digest of its method and arguments until
   its time to live expires. A failed call has no effect and stores nothing.
3. A later call with a stored key is not applied. It receives the stored result if the digests
   match, and `IdempotencyConflict` otherwise.
4. Keys are never evicted to free space. While the stored keys fill `CAPACITY_BYTES`, calls with new
   keys fail with `TooManyKeys`. A stored island has no such limit, but those calls fail with
   `IslandFull` while it is full.
5. A step's key does not expire while the step retains it (see `actors.schema.retention_rows`). Even
   after that, an abandoned attempt may still make the call, so the key stays for `GUARD_MS`. A
   large result is dropped for that period.
6. A user-supplied key for a signal is stored with the run instead (see `actors.runs.journals`).
   If its time to live exceeds an hour, it is stored in both places.
7. An erased actor's key keeps its expiration time but loses its digest and result. A later call
   with that key fails with `ActorErased`.
8. The automatic keys of methods are stored here too, but follow the rules in `turn_keys`.
9. An actor's large result is a large value, which counts toward the quota but not toward
   `CAPACITY_BYTES`. See `actors.runs.values`.

The operation is `(object, KEYED, (key, ttl_ms, digest, method, *arguments))`.
"""

import pickle
from collections.abc import Callable, Iterator
from functools import partial
from hashlib import blake2b
from itertools import islice
from math import inf
from typing import Any, Final, NamedTuple

from paxos_ray.machines.actors.calls import unwrapped
from paxos_ray.machines.actors.holdings import Holdings
from paxos_ray.machines.actors.runs.values import PLACEHOLDER, LargeReplies, key_of_result
from paxos_ray.machines.actors.schema.erasure_rows import RESULT_ERASED, alias_of, is_hashed
from paxos_ray.machines.actors.schema.retention_rows import RESULT_GONE, holder_in
from paxos_ray.machines.actors.schema.rows import PRESENT, Number
from paxos_ray.machines.actors.schema.signal_rows import signalled_run
from paxos_ray.machines.actors.schema.turn_keys import Stamp, is_turn_key
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import (
    IdempotencyConflict,
    InvalidArguments,
    IslandFull,
    TooManyKeys,
    TurnCancelled,
    actor_erased,
    describe,
    island_full,
)
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import (
    KEYED,
    MAX_KEY_LENGTH,
    MAX_TTL_MS,
    Operation,
    is_same_call,
    without_key,
)
from paxos_ray.machines.replies import ERROR, OK, REPEATED, RESULT, Reply
from paxos_ray.machines.standard.base import MAX_ENDED_PER_ENTRY, natural
from paxos_ray.machines.standard.table import Table, span
from paxos_ray.machines.stored.tables import TablePlace
from paxos_ray.machines.values.digest import canonical
from paxos_ray.machines.values.paged_snapshot import Fields

CAPACITY_BYTES = 256 << 20
"""The memory budget for keys and results on an island without storage.

This is not configurable, because it must be the same on all citizens.
"""

KEY_BYTES: Final = 700
"""The memory overhead per key, excluding the key string, object name and result."""

GUARD_MS: Final = 86_400_000
"""How long a key is kept after its step releases it."""

_GUARD_BYTES: Final = 2_000  # a larger key loses its result on release
_RETAINED: Final = 1 << 62  # replaces the expiration stamp

_RECEIPT: Final = "\0 receipt"  # appended to a signal's key
_MAX_RECEIPT_MS: Final = 3_600_000
_NO_RESULT: Final = pickle.dumps(b"", protocol=5)


class _Call(NamedTuple):
    until: int
    """The last stamp at which the key is valid."""
    digest: bytes
    result_digest: bytes
    size: int


class _Result(NamedTuple):
    packed: bytes
    """The result's pickle, which may differ between citizens."""


class IdempotencyKeys:
    """The stored keys of all objects, kept in a state file if `place` is given."""

    def __init__(self, place: TablePlace | None = None) -> None:
        def at(name: str) -> TablePlace | None:
            return None if place is None else place.within(name)

        # by object and key
        self._calls: Table[tuple[str, str], _Call] = Table(
            _Call, size=lambda _, size: size, place=at("calls")
        )
        # Keyed by expiration stamp, object and key. The table's size counts the retained keys.
        self._results: Table[tuple[int, str, str], _Result] = Table(
            _Result, size=lambda name: name[0] == _RETAINED, opaque=True, place=at("results")
        )
        self.extension_ms: Callable[[str, bytes], int] = lambda key, digest: 0
        """See `TurnKeys.extension_ms`."""
        self.holdings = Holdings()
        """The keys of steps, by holder, object and key. They are not part of `snapshot`."""
        self.large = LargeReplies({})
        """The values of large results. `MessageRouter` replaces it."""
        self.retired = RetiredKeys(at("successors"))
        """The keys of retired objects. They are not part of `snapshot`."""
        self.is_island_stored = False
        """Whether the log marks the island as stored (see `SetStored`).

        Replies must not depend on `place`.
        """
        self.next_expiry: float = inf
        """No key expires up to this stamp. Only `expire` advances it, which saves reads
        elsewhere.
        """

    def __len__(self) -> int:
        return len(self._calls)

    @property
    def size_bytes(self) -> int:
        """The approximate memory used by all keys and results."""
        return self._calls.content_bytes

    def call(
        self,
        operation: Operation,
        context: Context,
        apply: Callable[[Operation], Reply],
        store: ActorStore | None = None,
    ) -> Reply:
        """Return the reply to an operation that has a key.

        If the key is new, calls `apply` with the unkeyed operation. A `RESULT` reply from `apply`
        must include its size as a third field. `store` is the operation's target if that is an
        actor group.
        """
        name, _, arguments = operation
        if not _is_valid(operation, context.level):
            return _error(InvalidArguments("the call with an idempotency key is malformed"))
        key, ttl_ms, digest = arguments[:3]
        stamp = context.stamp
        stored = self._find(name, key)
        if stored is not None:
            if stored.until < stamp:
                self._remove(stored.until, name, key)
            elif is_same_call(digest, stored.digest):
                packed = self._results[stored.until, name, key].packed
                return Reply(RESULT, (stored.result_digest, packed, REPEATED))
            elif stored.digest == RESULT_GONE:
                return _error(result_gone())
            elif stored.digest == RESULT_ERASED:
                return _error(actor_erased())
            else:
                return _error(conflict(name, key))
        if store is not None and context.level >= Feature.SIGNAL_KEYS:
            plain = without_key(operation)
            if (run := signalled_run(plain)) is not None and not holder_in(key):
                send = partial(apply, plain)
                if ttl_ms <= _MAX_RECEIPT_MS:
                    return self._signal(store, run, operation, context, send)

                def apply(_: Operation, /) -> Reply:
                    reply = store.signal_once(run, key, digest, stamp, send)
                    return _error(conflict(name, key)) if reply is None else reply

        if not self.is_island_stored:
            while self._calls.content_bytes >= CAPACITY_BYTES:
                if not self.expire(stamp, most=1):
                    return _error(self._full(stamp))
        elif not context.may_grow:
            return _error(no_room_in_quota())
        reply = apply(without_key(operation))
        if reply.status is not RESULT and reply.status is not OK:
            return reply
        reply, result_digest, size, packed = storable(reply)
        self.add(name, key, (stamp + ttl_ms, digest, result_digest, size), packed)
        if store is not None and is_hashed(key):
            self._add_alias(store, operation, key, stamp + ttl_ms, context)
        return reply

    def _add_alias(
        self, store: ActorStore, operation: Operation, key: str, until: int, context: Context
    ) -> None:
        """Let an erasure find the hashed key of a message, start or signal."""
        if context.level < Feature.ERASED_WORK:
            return
        match unwrapped(operation):
            case group, _, (str(actor), *_):
                alias = alias_of(actor, key)
                self.store(group, alias, until, digest=b"", result=b"")
                store.island.retain_result(context, group, alias)

    def _signal(
        self,
        store: ActorStore,
        run: tuple[str, str],
        operation: Operation,
        context: Context,
        send: Callable[[], Reply],
    ) -> Reply:
        """Return the reply to a signal whose key is stored with its run.

        If there is space, a *receipt* is kept for the key's own time to live, so that a retry
        succeeds even if the run is gone by then.
        """
        name, _, (key, ttl_ms, digest, *_) = operation
        receipt = self._find(name, key + _RECEIPT)
        if receipt and receipt.digest == RESULT_ERASED and store.record_of(run) is None:
            return _error(actor_erased())
        if receipt and is_same_call(digest, receipt.digest) and store.record_of(run) is None:
            return Reply(OK, False)
        reply = store.signal_once(run, key, digest, context.stamp, send)
        if reply is None:
            return _error(conflict(name, key))
        if reply.status is OK and self.lookup(name, key + _RECEIPT, not context.may_grow):
            self.store(name, key + _RECEIPT, context.stamp + ttl_ms, digest, b"")
            if is_hashed(key):
                self._add_alias(store, operation, key + _RECEIPT, context.stamp + ttl_ms, context)
        return reply

    def lookup(self, name: str, key: str, is_full: bool) -> tuple[bytes, Any] | bool | None:
        """Look up the key of a durable actor call, which runs outside the log.

        Returns the digest and result of the earlier call with this key. If there was none, returns
        whether there is space for the key, or None if it is rejected because `is_full` is true.
        """
        stored = self._find(name, key)
        if stored is not None:
            return stored.digest, pickle.loads(self._results[stored.until, name, key].packed)
        if self.is_island_stored:
            return None if is_full else True
        return self._calls.content_bytes < CAPACITY_BYTES

    def store(self, name: str, key: str, until: int, digest: bytes, result: bytes) -> None:
        """Store the key of a call that ran outside the log. It is too late to reject it."""
        self.drop(name, key)
        result_digest = blake2b(result, digest_size=16).digest()
        packed = pickle.dumps(result, protocol=5)
        self.add(name, key, (until, digest, result_digest, len(result)), packed)
        if result.startswith(PLACEHOLDER):
            self.large.keep(key_of_result(name, key), result)

    def digest(self, name: str, key: str) -> bytes:
        """Return the digest of a key's call, or empty bytes if the key is not stored."""
        call = self._find(name, key)
        return b"" if call is None else call.digest

    def set_digest(self, name: str, key: str, digest: bytes) -> None:
        """Replace the digest of a stored key."""
        self._calls.put((name, key), self._calls[name, key]._replace(digest=digest))

    def outcome(self, name: str, key: str) -> tuple[bytes, bytes]:
        """Return the digest and the pickle of a stored key's result."""
        call = self._calls[name, key]
        return call.result_digest, self._results[call.until, name, key].packed

    def listed(self, name: str, prefix: str, after: str) -> Iterator[str]:
        """Yield an object's keys that start with `prefix` and sort after `after`."""
        for (owner, key), _ in self._calls.items((name, max(prefix, after + "\0"))):
            if owner != name or not key.startswith(prefix):
                return
            yield key

    def erase(self, name: str, key: str) -> bool:
        """Remove a key's digest and result. Returns whether there was anything to remove."""
        call = self._find(name, key)
        if call is None or call.digest == RESULT_ERASED:
            return False
        size = KEY_BYTES + len(name) + len(key)
        self._calls.put((name, key), _Call(call.until, RESULT_ERASED, b"", size))
        self._results.put((call.until, name, key), _Result(_NO_RESULT))
        self.large.drop(key_of_result(name, key))
        return True

    def store_erased(self, name: str, key: str, until: int, holder: str) -> None:
        """Store a key as `erase` would leave it. If it has a `holder`, keep it until released."""
        self.store(name, key, _RETAINED if holder else until, RESULT_ERASED, result=b"")
        if holder:
            self.holdings.add((holder, name, key))

    def _find(self, name: str, key: str) -> _Call | None:
        if name in self.retired.next_keys and not self.retired.is_of_successor(name, key):
            return None
        return self._calls.get((name, key))

    def add(self, name: str, key: str, call: Fields, packed: bytes) -> None:
        """Add a key that `_find` does not find. The size in `call` covers only the result."""
        if name in self.retired.next_keys:
            if (former := self._calls.get((name, key))) is not None:
                self._remove(former.until, name, key)
            self.retired.give_to_successor(name, key)
        until, digest, result_digest, result_size = call
        is_free = is_turn_key(key) and Stamp.parse(digest) is not None  # see `turn_keys`
        size = 0 if is_free else result_size + KEY_BYTES + len(name) + len(key)
        self._calls.add((name, key), (until, digest, result_digest, size))
        self._results.add((until, name, key), (packed,))
        if until < self.next_expiry:
            self.next_expiry = until

    def retain(self, name: str, key: str) -> None:
        """Keep a step's key, if it is stored, until `release`."""
        if (call := self._find(name, key)) is not None:
            self._set_expiry(name, key, call, _RETAINED)
            self.holdings.add((holder_in(key), name, key))

    def release(self, holder: str, stamp: int) -> None:
        """Release the keys of a holder and its parts."""
        self.holdings.release(holder)
        self.guard_released(stamp)

    def guard_released(self, stamp: int) -> None:
        """Continue processing the keys that their holders have released."""
        for _, name, key in self.holdings.take_released():
            self.guard(name, key, stamp)

    def guard(self, name: str, key: str, stamp: int) -> None:
        """Keep a step's key, if it is stored, only to prevent its call from being repeated."""
        call = self._find(name, key)
        if call is None:
            return
        has_value = self.large.is_used and self.large.has(key_of_result(name, key))
        if call.size > _GUARD_BYTES or has_value:
            self.store(name, key, stamp + GUARD_MS, RESULT_GONE, result=b"")
        else:
            self._set_expiry(name, key, call, stamp + GUARD_MS)

    def _set_expiry(self, name: str, key: str, call: _Call, until: int) -> None:
        packed = self._results[call.until, name, key].packed
        self._remove(call.until, name, key, keeps_value=True)
        result_size = call.size - KEY_BYTES - len(name) - len(key)
        self.add(name, key, (until, call.digest, call.result_digest, result_size), packed)

    def expire(self, stamp: int, most: int = MAX_ENDED_PER_ENTRY) -> bool:
        """Remove keys that have expired at `stamp` and return whether there were any.

        `most` caps the number removed, to keep the pause short. Afterward, `next_expiry` is exact.
        """
        expired: list[tuple[int, str, str]] = []
        self.next_expiry = inf
        for (until, name, key), _ in self._results.items():  # noqa: PERF102 - it has no `keys`
            if until >= stamp or len(expired) == most:
                self.next_expiry = until
                break
            expired.append((until, name, key))
        for until, name, key in expired:
            call = self._calls[name, key]
            if self._find(name, key) and (extension_ms := self.extension_ms(key, call.digest)):
                self._set_expiry(name, key, call, stamp + extension_ms)
            else:
                self._remove(until, name, key)
        return bool(expired)

    def drop(self, name: str, key: str) -> bool:
        """Remove a key that no call will use again. Returns whether it was stored."""
        if (call := self._find(name, key)) is not None:
            self._remove(call.until, name, key)
        return call is not None

    def retire(self, name: str, level: int) -> None:
        """Remove an object's keys.

        Since `Feature.RETIRED_KEYS`, only the first batch is removed immediately. The rest are
        treated as gone until `remove_retired` reaches them.
        """
        self.retired.begin(name)
        self._sweep(name, RETIRED_PER_ENTRY if level >= Feature.RETIRED_KEYS else None)

    def remove_retired(self) -> None:
        """Remove the next batch of retired objects' keys. At least one must remain."""
        self._sweep(min(self.retired.next_keys), RETIRED_PER_ENTRY)

    def _sweep(self, name: str, most: int | None) -> None:
        rest = self._calls.items((name, self.retired.next_keys[name]), (name + "\0", ""))
        calls = list(islice(rest, most))
        following = next(rest, None)
        for (_, key), call in calls:
            if not self.retired.is_of_successor(name, key):
                self._remove(call.until, name, key)
        if following is None:
            self.retired.finish(name)
        else:
            (_, self.retired.next_keys[name]), _ = following

    def snapshot(self) -> tuple[Any, Any]:
        """Return copies of the calls and results. Only the calls match on all citizens."""
        return self._calls.frozen(), self._results.frozen()

    def restore(self, snapshot: Any) -> None:
        """Load a snapshot into a new table. Raises `TypeError` or `ValueError` if malformed."""
        calls, results = snapshot
        self._calls.load(calls)
        self._results.load(results)
        natural(self.size_bytes)
        if len(self._calls) != len(self._results):
            raise ValueError("idempotency keys and their results differ in number")
        self.next_expiry = -inf

    def _remove(self, until: int, name: str, key: str, keeps_value: bool = False) -> None:
        if self.large.is_used and not keeps_value:
            self.large.drop(key_of_result(name, key))
        self._results.pop((until, name, key))
        self._calls.pop((name, key))
        if until == _RETAINED:
            self.holdings.discard((holder_in(key), name, key))

    def _full(self, stamp: int) -> TooManyKeys:
        why = (
            f"the call was not applied: the island's {len(self):,} idempotency keys and their "
            f"results fill the {CAPACITY_BYTES >> 20} MiB that it has for them"
        )
        if retained := self._results.content_bytes:
            why += (
                f". {retained:,} of them stay while their steps can run again: retry or "
                "delete the runs that have failed"
            )
        if self.next_expiry < _RETAINED:
            why += (
                f". The next one expires in {(self.next_expiry - stamp) / 1000:,.1f} s. Call again "
                "later, and pass a shorter idempotency_ttl_ms"
            )
        return TooManyKeys(why)


def storable(reply: Reply) -> tuple[Reply, bytes, int, bytes]:
    """Return a successful call's final reply, and the digest, size and pickle of its result."""
    if reply.status is RESULT:
        result_digest, packed, size = reply.value
        return Reply(RESULT, (result_digest, packed)), result_digest, size, packed
    encoded, packed = canonical(reply.value), pickle.dumps(reply.value, protocol=5)
    return reply, blake2b(encoded, digest_size=16).digest(), len(encoded), packed


def _is_valid(operation: Operation, level: int) -> bool:
    most = 128 if level >= Feature.PORTABLE_DIGESTS else 32
    match operation:
        case str(name), _, (str(key), int(ttl_ms), bytes(digest), str(method), *_):
            fits = (
                0 < len(key) <= MAX_KEY_LENGTH and 0 < ttl_ms <= MAX_TTL_MS and len(digest) <= most
            )
            return fits and name != "" and method != KEYED
    return False


def conflict(name: str, key: str) -> IdempotencyConflict:
    """Build the error for a call whose key was used for a different call."""
    return IdempotencyConflict(
        f"the call was not applied: the idempotency key {key!r} of {name!r} was used with another "
        "method or other arguments. Give each call its own key, and each retry the same arguments"
    )


def no_room_in_quota() -> IslandFull:
    """Build the error for a call with a new key while a stored island is full."""
    return island_full("Meanwhile it takes no new idempotency keys, so delete without a key")


def result_gone() -> TurnCancelled:
    """Build the error for a call whose key no longer has its result."""
    return TurnCancelled(
        "the call was not applied again: another attempt at this step has made it, and the step "
        "has ended since"
    )


def _error(error: Exception) -> Reply:
    return Reply(ERROR, describe(error))


# -- retired keys --------------------------------------------------------------------------
#
# Tracks the idempotency keys of retired objects while they are being removed.
#
# An object may have millions of keys. They are treated as gone as soon as it is retired, and each
# later log entry removes a batch. Meanwhile, a *successor* with the same name may store new keys.
# These are interleaved with the old ones, so they are tracked until the old ones are gone.

RETIRED_PER_ENTRY: Final = 200
"""The maximum number of keys visited per removal step. Part of `Feature.RETIRED_KEYS`."""


class RetiredKeys:
    """The removal's progress. If `place` is given, successor keys are kept in a state file."""

    def __init__(self, place: TablePlace | None) -> None:
        self.next_keys: dict[str, str] = {}
        """The key at which removal resumes, for each object that may have keys left."""
        self._of_successors: Table[tuple[str, str], Number] = Table(
            Number, place=place, large_ranges=True
        )

    def begin(self, name: str) -> None:
        """Mark all keys stored under this name for removal."""
        if name in self.next_keys:
            self.finish(name)
        self.next_keys[name] = ""

    def finish(self, name: str) -> None:
        """End the removal. All remaining keys under this name belong to a successor."""
        del self.next_keys[name]
        self._of_successors.clear(*span(name))

    def give_to_successor(self, name: str, key: str) -> None:
        """Record that a key was stored after its object's name was retired."""
        self._of_successors.put((name, key), PRESENT)

    def is_of_successor(self, name: str, key: str) -> bool:
        """See `give_to_successor`."""
        return self._of_successors.get((name, key)) is not None

    def frozen(self) -> tuple[dict[str, str], Any]:
        """Return a copy for a snapshot."""
        return self.next_keys.copy(), self._of_successors.frozen()

    def load(self, snapshot: Any) -> None:
        """Populate a new instance from the pickled result of `frozen`."""
        next_keys, of_successors = snapshot
        self.next_keys = dict(next_keys)
        self._of_successors.load(of_successors)
