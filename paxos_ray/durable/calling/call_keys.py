"""Gives a method's calls the same idempotency keys in each of its attempts.

A call is identified by its *subject*, a digest of its target, method and arguments, and by a number
that tells equal calls apart. `machines.replica.turn_keys` says what the island does with the keys.
"""

import json
import marshal
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import blake2b, sha256
from typing import Any, Final

from paxos_ray.client.response import Response
from paxos_ray.durable.data.protocol import Keyed
from paxos_ray.handles.idempotency import AutomaticKeys, IdempotencyKey
from paxos_ray.machines.actors.schema import turn_keys
from paxos_ray.machines.actors.schema.turn_keys import KeyOrigin, SpentRow, Stamp
from paxos_ray.machines.classes.call_digest import quick_digest
from paxos_ray.machines.operations import MAX_KEY_LENGTH, Operation, with_key

MAX_KEYS: Final = 10_000
"""How many calls of one attempt get their own keys. Overwrites are counted separately."""

_CLEANUP_WAIT_S: Final = 10.0
_SHARED: Final = "shared".ljust(turn_keys.CALL_DIGITS)


@dataclass(slots=True, eq=False)
class _MethodCall(AutomaticKeys):
    """One call of a method's attempt. `name` and `key` are set once it has its final key."""

    stamp: bytes
    target: str
    subject: str
    handled: BaseException | None
    """The exception that the method was handling when it made the call."""
    name: str = ""
    key: str = ""
    response: Response[Any] | None = None

    @property
    def is_answered(self) -> bool:
        """Whether the call has its response."""
        return self.response is not None and self.response.done()

    @property
    def is_refused(self) -> bool:
        """Whether the call has raised an error instead of taking effect."""
        return self.response is not None and self.response.is_refused

    @property
    def is_for_actor(self) -> bool:
        """Whether the target starts with an actor's key. See `Method._target`."""
        return not self.target.startswith(" ")

    def scoped(self, key: str, prefix: str) -> str:
        """Keep a long prefix as a hash, since the store finds a target's keys by their prefix."""
        if len(prefix + key) <= MAX_KEY_LENGTH:
            return prefix + key
        return sha256(prefix.encode("utf-8", "surrogatepass")).hexdigest() + key

    def attach(self, key: IdempotencyKey, operation: Operation) -> Operation:
        """See `AutomaticKeys`."""
        self.name, self.key = operation[0], key.key
        return with_key(operation, key.key, key.ttl_ms, self.stamp)


class MethodKeys:
    """The keys of one attempt at a method. Thread-safe.

    Args:
        call_id: The method's `call_id`.
        origin: Its host, and the work that keeps its keys alive.
        ttl_ms: How long the keys last at least.
        may_repeat: Whether an earlier attempt may have made calls.
    """

    def __init__(self, call_id: str, origin: KeyOrigin, ttl_ms: int, may_repeat: bool) -> None:
        self._prefix = turn_keys.MARK + call_id
        self._origin = origin.pack()
        self._ttl_ms = ttl_ms
        self.may_repeat = may_repeat
        self.undone: Sequence[tuple[str, str, bool]] = ()
        """The result of `unrepeated_cleanups`, if it has made this attempt fail."""
        self._attempt = (time.time_ns() // 1_000).to_bytes(7) + os.urandom(1)
        self._lock = threading.RLock()  # a finalizer may make a call at any moment
        self._calls: list[_MethodCall] = []  # those with their own keys
        self._shared: dict[str, _MethodCall] = {}  # the latest of the others, by target
        self._counts: dict[str, int] = {}
        self._unsent: dict[str, list[int]] = {}  # the free numbers, by subject
        self._order = 0
        self._overwrites = 0
        self._overwritten: dict[str, set[str]] = {}  # the entries, by target
        self._without_keys: set[str] = set()  # the targets of overwrites that had no key
        self._erased: set[str] = set()
        self._other_cleanups: list[tuple[str, BaseException]] = []

    def key_for(
        self, target: str, method: str, arguments: object, flags: int = 0, entry: str = ""
    ) -> IdempotencyKey | None:
        """Return a call's key, or None for an overwrite that cannot have one. Never raises.

        `entry` is the only map key that the call changes, if there is one.
        """
        subject = _subject_of(target, method, arguments)
        handled = sys.exception()
        is_overwrite = bool(flags & turn_keys.IS_OVERWRITE)
        flags |= turn_keys.MAY_REPEAT if self.may_repeat else 0
        flags |= 0 if handled is None else turn_keys.IS_CLEANUP
        with self._lock:
            self._order += 1
            if is_overwrite:
                self._overwritten.setdefault(target, set()).add(entry)
            elif entries := self._overwritten.get(target):
                if not entry or entry in entries or "" in entries:
                    flags |= turn_keys.FOLLOWS_OVERWRITE
            count = self._overwrites if is_overwrite else len(self._calls) - self._overwrites
            # A rerun repeats an overwrite without a key, which undoes later calls that it skips.
            has_own_key = subject and count < MAX_KEYS and target not in self._without_keys
            if is_overwrite and not has_own_key:
                self._without_keys.add(target)
                return None
            salt, number, id = turn_keys.NO_SALT, 0, _SHARED
            if has_own_key:
                self._overwrites += is_overwrite
                free = self._unsent.get(subject)
                number = free.pop() if free else self._counts.get(subject, 0) + 1
                self._counts[subject] = max(number, self._counts.get(subject, 0))
                # A rerun erases an actor again, so it must also repeat the calls that follow.
                attempt = self._attempt.hex() if target in self._erased else ""
                id = _id_of(f"={entry}" if is_overwrite else method, f"{subject} {number}{attempt}")
            else:
                flags |= turn_keys.IS_OVER_LIMIT if subject else turn_keys.IS_INCOMPARABLE
                salt = os.urandom(len(salt))  # each of these calls needs its own `call_id`
            stamp = Stamp(salt, flags, self._order, self._attempt, self._origin)
            call = _MethodCall(stamp.pack(), target, subject, handled)
            if has_own_key:
                self._calls.append(call)
            else:
                self._shared[target] = call

        def on_sent(response: Response[Any] | None) -> None:
            call.response = response
            if response is None and number:
                self._unsent.setdefault(subject, []).append(number)

        return IdempotencyKey(self._prefix + id, self._ttl_ms, call, on_sent)

    def note_cleanup(self, target: str, handled: BaseException) -> None:
        """Record a call with the user's own key that is made while handling an error."""
        self._other_cleanups.append((target, handled))

    def note_erasure(self, target: str) -> None:
        """Record that the method is about to erase an actor, which also erases its keys."""
        self._erased.add(target)

    def made(self) -> list[tuple[str, str]]:
        """Return the object and the key of each call."""
        return [(call.name, call.key) for call in self._sent()]

    def _sent(self) -> Iterator[_MethodCall]:
        with self._lock:
            calls = [*self._calls, *self._shared.values()]
        return (call for call in calls if call.key)

    def spent(self, slot: int, keeps: bool, result: str) -> list[SpentRow]:
        """Return the rows for a turn that will not run again. See `KEEP` and `SpentRow.result`."""
        answered = turn_keys.KEEP if keeps else turn_keys.DROP
        late = turn_keys.KEEP_LATE if self.may_repeat else turn_keys.DROP_LATE
        return [
            SpentRow(slot, answered if call.is_answered else late, call.name, call.key, result, b"")
            for call in self._sent()
        ]

    def renewed(self, slot: int, error: BaseException) -> list[SpentRow]:
        """Return the rows for an attempt that `error` has ended. More attempts may follow.

        Blocks until the calls that it made while handling that error are answered.
        """
        calls = list(self._sent())
        causes = ids_in_chain(error)
        # An error no longer counts once the call that raised it was repeated, as after a top-up.
        succeeded: set[str] = set()
        rows = []
        for call in reversed(calls):
            response = call.response
            if response is None or not response.done():
                continue
            if response.error is None:
                succeeded.add(call.subject)
            elif call.subject in succeeded and response.error is not error:
                causes.discard(id(response.error))
            elif not response.is_refused and response.has_run:
                rows.append(SpentRow(slot, turn_keys.RESTART, call.name, call.key, "", b""))
        cleanups = [call for call in calls if id(call.handled) in causes]
        _await_answers(cleanups)  # the store needs their keys
        rows += (SpentRow(slot, turn_keys.RENEW, each.name, each.key, "", b"") for each in cleanups)
        action = turn_keys.SETTLE
        for call in reversed(calls):
            if call.is_refused or (call.handled is not None and id(call.handled) not in causes):
                rows.append(SpentRow(slot, turn_keys.SETTLE, call.name, call.key, "", call.stamp))
            elif not call.is_for_actor:
                rows.append(SpentRow(slot, action, call.name, call.key, "", call.stamp))
            if call.is_for_actor:  # it may have written to the objects that were called before it
                action = turn_keys.SETTLE_IF_SAFE
        rows += (
            SpentRow(slot, turn_keys.RENEW, name, key, "", b"") for name, key, _ in self.undone
        )
        changed = self._erased | {name for name, each in self._other_cleanups if id(each) in causes}
        resets = {call.target: call for call in calls if call.target in changed}.values()
        return rows + [
            SpentRow(slot, turn_keys.RESET, each.name, each.key, "", b"") for each in resets
        ]

    def close(self) -> None:
        """Forget the calls. Their exceptions refer to this object, through the method's frames."""
        with self._lock:
            for call in self._sent():
                call.handled = call.response = None
            self._calls.clear()
            self._shared.clear()
            self._other_cleanups.clear()


def _await_answers(calls: list[_MethodCall]) -> None:
    deadline = time.monotonic() + _CLEANUP_WAIT_S
    for call in calls:
        if call.response is not None and not call.is_answered:
            answered = threading.Event()
            call.response.when_done(answered.set)
            answered.wait(deadline - time.monotonic())


def _id_of(kind: str, call: str) -> str:
    start = blake2b(kind.encode("utf-8", "surrogatepass"), digest_size=turn_keys.KIND_DIGITS // 2)
    return (start.hexdigest() + blake2b(call.encode()).hexdigest())[: turn_keys.CALL_DIGITS]


def errors_in_chain(error: BaseException) -> dict[int, BaseException]:
    """Return an error, its causes and any exception group members, by object ID."""
    errors: dict[int, BaseException] = {}
    pending: list[BaseException | None] = [error]
    while pending:
        each = pending.pop()
        if each is not None and id(each) not in errors:
            errors[id(each)] = each
            members = each.exceptions if isinstance(each, BaseExceptionGroup) else ()
            pending += each.__cause__, each.__context__, *members
    return errors


def ids_in_chain(error: BaseException) -> set[int]:
    """Return the object IDs of `errors_in_chain`."""
    return set(errors_in_chain(error))


def _digest_of(value: object) -> str:
    return quick_digest("", ([], {}), (value,), {}).hex()


_to_json: Callable[[object], str] = json.JSONEncoder(sort_keys=True, default=_digest_of).encode


def _encode_plain(value: Any) -> str:
    """Encode built-in types, many times faster than `_digest_of`.

    This confuses lists with tuples, but such calls are then merely numbered in one sequence.
    """
    marshal.dumps(value)  # raises for any other type, even a subclass
    return _to_json(value)


def _subject_of(target: str, method: str, arguments: object) -> str:
    """Return a digest that is the same for equal calls, or "" if they cannot be compared."""
    for encode in (_encode_plain, _digest_of):
        with suppress(Exception):  # reducing a user's value can raise anything
            return blake2b(encode((target, method, arguments)).encode(), digest_size=16).hexdigest()
    return ""


def call_name(keyed: Keyed) -> str:
    """Return what identifies a call with this key, for its `call_id`."""
    if turn_keys.is_turn_key(keyed.key):
        return keyed.key + keyed.digest[: len(turn_keys.NO_SALT)].hex()
    return keyed.key + IdempotencyKey.tries_in(keyed.digest)
