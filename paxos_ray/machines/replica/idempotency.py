"""Idempotency keys: a call with a key is applied once, whichever sessions send it.

1. A key belongs to one object, and is removed when that is retired.
2. A call that succeeds stores its key, the digest of its method and arguments, and its result,
   until its time to live is over. A call that fails has changed nothing, and stores nothing.
3. A later call with a stored key is not applied. It gets the stored result if it has the same
   digest, else `IdempotencyConflict`.
4. No key is removed to make room. While the stored keys have `CAPACITY_BYTES`, calls with new keys
   get `TooManyKeys`.
5. The key of a step does not expire while the step retains it: see `actors.schema.holders`.
   Afterwards, an attempt that was given up may still make the call. So the key stays for
   `GUARD_MS`, but without its result if that is large.

The operation is `(object, KEYED, (key, ttl_ms, digest, method, *arguments))`.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable
from hashlib import blake2b
from itertools import compress
from math import inf
from typing import Any, Final

from paxos_ray.machines.actors.holdings import Holdings
from paxos_ray.machines.actors.schema.holders import RESULT_GONE, holder_in
from paxos_ray.machines.errors import (
    IdempotencyConflict,
    InvalidArguments,
    TooManyKeys,
    TurnCancelled,
    describe,
)
from paxos_ray.machines.operations import (
    KEYED,
    MAX_KEY_LENGTH,
    MAX_TTL_MS,
    Operation,
    is_same_call,
    without_key,
)
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.replies import ERROR, OK, REPEATED, RESULT, Reply
from paxos_ray.machines.standard.base import MAX_ENDED_PER_ENTRY, natural
from paxos_ray.machines.values.digest import canonical
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, thaw

CAPACITY_BYTES = 256 << 20
"""The memory for the keys and results of an island. It must be the same on all citizens, so it is
not a setting."""

KEY_BYTES: Final = 700
"""The memory that a stored key needs besides its text, its object's name and its result."""

GUARD_MS: Final = 86_400_000
"""How long a key stays after its step has let go of it."""

_GUARD_BYTES: Final = 2_000  # a key that needs more memory then loses its result
_RETAINED: Final = 1 << 62  # in place of the last stamp


class IdempotencyKeys:
    """The stored keys of all objects."""

    __slots__ = ("_calls", "_results", "_size", "holdings", "next_expiry")

    def __init__(self) -> None:
        # (object, key) -> (last stamp, digest of the call, digest of the result, size in bytes)
        self._calls: Pages[tuple[str, str], Fields] = Pages()
        # (last stamp, object, key) -> (pickle of the result,). Pickles may differ between citizens.
        self._results: Pages[tuple[int, str, str], Fields] = Pages()
        self.holdings = Holdings()
        """The keys of steps, by holder, object and key. They are not part of `snapshot`."""
        self._size = 0
        self.next_expiry: float = inf
        """The last stamp at which all keys are still valid."""

    def __len__(self) -> int:
        return len(self._calls)

    @property
    def size_bytes(self) -> int:
        """The approximate memory of all keys and results."""
        return self._size

    def call(self, operation: Operation, stamp: int, apply: Callable[[Operation], Reply]) -> Reply:
        """The reply to an operation with a key. If the key is new, `apply` gets the operation
        without it; a `RESULT` must have its size as a third field."""
        name, _, arguments = operation
        if not _is_valid(operation):
            return _error(InvalidArguments("the call with an idempotency key is malformed"))
        key, ttl_ms, digest = arguments[:3]
        stored = self._calls.get((name, key))
        if stored is not None:
            until, first_digest, result_digest, _ = stored
            if until < stamp:
                self._remove(until, name, key)
            elif is_same_call(digest, first_digest):
                return Reply(RESULT, (result_digest, *self._results[until, name, key], REPEATED))
            elif first_digest == RESULT_GONE:
                return _error(result_gone())
            else:
                return _error(conflict(name, key))
        while self._size >= CAPACITY_BYTES:
            if self.next_expiry >= stamp:
                return _error(self._full(stamp))
            self._remove(*self._results.first()[0])
        reply = apply(without_key(operation))
        if reply.status is RESULT:
            result_digest, packed, size = reply.value
            reply = Reply(RESULT, (result_digest, packed))
        elif reply.status is OK:
            encoded, packed = canonical(reply.value), pickle.dumps(reply.value, protocol=5)
            result_digest, size = blake2b(encoded, digest_size=16).digest(), len(encoded)
        else:
            return reply
        self._add(name, key, (stamp + ttl_ms, digest, result_digest, size), packed)
        return reply

    def lookup(self, name: str, key: str) -> tuple[bytes, Any] | bool:
        """For a call that runs outside of the log, in a durable actor: the digest and the result of
        the earlier call with this key. If there was none, whether there is room for the key."""
        stored = self._calls.get((name, key))
        if stored is None:
            return self._size < CAPACITY_BYTES
        return stored[1], pickle.loads(self._results[stored[0], name, key][0])

    def store(self, name: str, key: str, until: int, digest: bytes, result: bytes) -> None:
        """Store the key of such a call. It has run, so this is never refused."""
        stored = self._calls.get((name, key))
        if stored is not None:
            self._remove(stored[0], name, key)
        result_digest = blake2b(result, digest_size=16).digest()
        packed = pickle.dumps(result, protocol=5)
        self._add(name, key, (until, digest, result_digest, len(result)), packed)

    def _add(self, name: str, key: str, call: Fields, packed: bytes) -> None:
        until, size = call[0], call[3] + KEY_BYTES + len(name) + len(key)
        self._calls[name, key] = (*call[:3], size)
        self._results[until, name, key] = (packed,)
        self._size += size
        self.next_expiry = min(self.next_expiry, until)

    def retain(self, name: str, key: str) -> None:
        """Keep the key of a step until `release`, if it is stored."""
        if (name, key) in self._calls:
            self._set_expiry(name, key, _RETAINED)
            self.holdings.add((holder_in(key), name, key))

    def release(self, holder: str, stamp: int) -> None:
        """A holder and its parts let go of their keys."""
        self.holdings.release(holder)
        self.guard_released(stamp)

    def guard_released(self, stamp: int) -> None:
        """Go on with the keys of which their holders have let go."""
        for _, name, key in self.holdings.take_released():
            self.guard(name, key, stamp)

    def guard(self, name: str, key: str, stamp: int) -> None:
        """Keep the key of a step only so that its call is not repeated, if it is stored."""
        call = self._calls.get((name, key))
        if call is None:
            return
        *_, size = call
        if size > _GUARD_BYTES:
            self.store(name, key, stamp + GUARD_MS, RESULT_GONE, result=b"")
        else:
            self._set_expiry(name, key, stamp + GUARD_MS)

    def _set_expiry(self, name: str, key: str, until: int) -> None:
        former, digest, result_digest, size = self._calls[name, key]
        (packed,) = self._results[former, name, key]
        self._remove(former, name, key)
        result_size = size - KEY_BYTES - len(name) - len(key)
        self._add(name, key, (until, digest, result_digest, result_size), packed)

    def expire(self, stamp: int) -> None:
        """Remove keys whose time is over at `stamp`: at most `MAX_ENDED_PER_ENTRY`, to keep the
        pause short."""
        for _ in range(MAX_ENDED_PER_ENTRY):
            if self.next_expiry >= stamp:
                return
            self._remove(*self._results.first()[0])

    def drop(self, name: str, key: str) -> bool:
        """Remove a key that no call will use again. Returns whether it was stored."""
        if (call := self._calls.get((name, key))) is not None:
            until, *_ = call
            self._remove(until, name, key)
        return call is not None

    def retire(self, name: str) -> None:
        """Remove the keys of an object."""
        removed = self._calls.cut((name, ""), (name + "\0", ""))
        self._size -= sum(call[3] for _, calls in removed.pages() for call in calls)
        if self.holdings:
            for (_, key), (until, *_) in removed.items():
                if until == _RETAINED:
                    self.holdings.discard((holder_in(key), name, key))
        if len(removed) <= MAX_ENDED_PER_ENTRY:
            for (_, key), call in removed.items():
                del self._results[call[0], name, key]
        else:  # filtering all pages is much faster than deleting many keys one by one
            before, self._results = self._results, Pages()
            for keys, results in before.pages():
                keep = [key[1] != name for key in keys]
                self._results.extend(list(compress(keys, keep)), list(compress(results, keep)))
        self._find_next_expiry()

    def snapshot(self) -> tuple[Frozen[Any], Frozen[Any]]:
        """A copy of the calls and one of the results. Only the first is equal on all citizens."""
        return Frozen(self._calls), Frozen(self._results)

    def restore(self, snapshot: Any) -> None:
        """Fill a new table from a snapshot. Raises `TypeError` or `ValueError` if that is
        malformed."""
        calls, results = snapshot
        for keys, columns in thaw(calls, 4):
            self._calls.extend(keys, list(zip(*columns, strict=True)))
            self._size += sum(map(natural, columns[3]))
        for keys, columns in thaw(results, 1):
            self._results.extend(keys, list(zip(*columns, strict=True)))
        if len(self._calls) != len(self._results):
            raise ValueError("idempotency keys and their results differ in number")
        self._find_next_expiry()

    def _remove(self, until: int, name: str, key: str) -> None:
        del self._results[until, name, key]
        if until == _RETAINED:
            self.holdings.discard((holder_in(key), name, key))
        self._size -= self._calls.pop((name, key))[3]
        self._find_next_expiry()

    def _find_next_expiry(self) -> None:
        self.next_expiry = self._results.first()[0][0] if self._results else inf

    def _full(self, stamp: int) -> TooManyKeys:
        why = (
            f"the call was not applied: the island's {len(self):,} idempotency keys and their "
            f"results fill the {CAPACITY_BYTES >> 20} MiB that it has for them"
        )
        if retained := self._results.count((_RETAINED, "", "")):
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


def _is_valid(operation: Operation) -> bool:
    match operation:
        case str(name), _, (str(key), int(ttl_ms), bytes(digest), str(method), *_):
            fits = 0 < len(key) <= MAX_KEY_LENGTH and 0 < ttl_ms <= MAX_TTL_MS and len(digest) <= 32
            return fits and name != "" and method != KEYED
    return False


def conflict(name: str, key: str) -> IdempotencyConflict:
    """The error for a call whose key was used for another call."""
    return IdempotencyConflict(
        f"the call was not applied: the idempotency key {key!r} of {name!r} was used with another "
        "method or other arguments. Give each call its own key, and each retry the same arguments"
    )


def result_gone() -> TurnCancelled:
    """The error for a call whose key has lost its result."""
    return TurnCancelled(
        "the call was not applied again: another attempt at this step has made it, and the step "
        "has ended since"
    )


def _error(error: Exception) -> Reply:
    return Reply(ERROR, describe(error))
