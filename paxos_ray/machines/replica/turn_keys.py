"""Applies a method's calls once, however often the method runs. See `actors.schema.turn_keys`.

Turn keys are stored with the other idempotency keys, but follow other rules:

1. A key never refuses a first attempt's call. It counts toward no limit, and is compared with
   nothing.
2. Every outcome is stored, including an error. A call that changed nothing is applied again, unless
   the same attempt changed its target later: the rerun must then take the same path. An error,
   or an object's reply, is also repeated until its attempt has failed and *settled* it.
3. A host that has left its group can make no new calls, except those of a committed turn.
4. The turn's commit removes its keys. Any other key expires, but not while one of its anchors can
   run again.
5. If an attempt changed a target while it handled the error that ended it, the target is *renewed*:
   its keys are removed, and later calls get another `call_id`. So is a target for which a rerun has
   skipped calls that an earlier attempt may have undone. See `unrepeated_cleanups`.
6. An overwrite is applied again if the turn has overwritten the same value more than once, unless
   skipped calls build on it or someone else has changed it since. A collection is emptied again if
   that discards only the earlier attempt's changes.

Rules 2 and 6 use an attempt's *progress* on a target: an entry whose stamp has the order of the
latest change, and whose salt describes the object, unless someone else has changed it too. To save
work, the entry is added only when one of those rules may need it.
"""

import pickle
from collections.abc import Callable, Iterable, Iterator, Mapping
from hashlib import blake2b
from typing import Final

from paxos_ray.machines.actors.schema.erasure_rows import RESULT_ERASED
from paxos_ray.machines.actors.schema.turn_keys import (
    CALL_DIGITS,
    DELETES,
    DROP,
    DROP_LATE,
    FOLLOWS_OVERWRITE,
    HAS_FAILED,
    IS_CLEANUP,
    IS_OVER_LIMIT,
    IS_OVERWRITE,
    IS_REMOVAL,
    IS_SETTLED,
    IS_SHARED,
    IS_SPENT,
    IS_UNCHANGED,
    KEEP_LATE,
    KIND_DIGITS,
    MARK,
    MAX_STAMP_BYTES,
    MAY_REPEAT,
    NO_SALT,
    RENEW,
    RENEWED,
    RESET,
    RESTART,
    SETTLE,
    SETTLE_IF_SAFE,
    TTL_MS,
    WAITS,
    Anchor,
    KeyOrigin,
    SpentRow,
    Stamp,
    TurnKeyAnswer,
    flags_in,
    is_turn_key,
    kind_in,
    target_in,
    with_flags,
)
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import (
    InvalidArguments,
    TooLarge,
    TurnCancelled,
    actor_erased,
    describe,
)
from paxos_ray.machines.operations import KEYED, MAX_TTL_MS, Operation, without_key
from paxos_ray.machines.replica.idempotency import IdempotencyKeys, storable
from paxos_ray.machines.replies import ERROR, OK, REPEATED, RESULT, Reply, Status
from paxos_ray.machines.standard.map import Map
from paxos_ray.machines.standard.queue_items import Items

_EXTENSION_MS: Final = 600_000
_LATE_CALL_MS: Final = 86_400_000  # how long a committed turn's call may wait for a busy actor

_STARTS_PROGRESS: Final = IS_UNCHANGED | MAY_REPEAT | IS_REMOVAL | FOLLOWS_OVERWRITE
_NO_PROGRESS: Final = Stamp(NO_SALT, 0, 0, b"", b"")

_CLEARS: Final = "queue.clear", "list.clear", "set.clear"
_REMOVALS: Final = *_CLEARS, "map.delete_prefix", "map.delete_range"

_UNKNOWN: Final = (
    "the call was not applied: this method is running again, and its earlier attempt may have made "
    "the same call. {}"
)


class TurnKeys:
    """The turn keys among `keys`. `is_step_open` says whether a step's holder can run again."""

    def __init__(
        self,
        keys: IdempotencyKeys,
        objects: Mapping[str, object],
        stores: Mapping[str, ActorStore],
        is_step_open: Callable[[str], bool],
    ) -> None:
        self._keys = keys
        self._objects = objects
        self._stores = stores
        self._is_step_open = is_step_open

    # -- calls ----------------------------------------------------------------------------------

    def call(
        self, operation: Operation, context: Context, apply: Callable[[Operation], Reply]
    ) -> Reply:
        """Return the reply to a call to an object. See `IdempotencyKeys.call`."""
        match operation:
            case name, _, (key, int(ttl_ms), bytes(digest), str(method), *_) if (
                name and method != KEYED and 0 < ttl_ms <= MAX_TTL_MS
            ):
                verdict = self._check(name, key, digest)
            case _:
                verdict = _malformed()
        if isinstance(verdict, Exception):
            return Reply(ERROR, describe(verdict))
        if verdict is not None and not (
            self._must_overwrite(operation, verdict) or self._undo(name, key, verdict, method)
        ):
            result_digest, packed = self._keys.outcome(name, key)
            if verdict.flags & HAS_FAILED:
                status, value = pickle.loads(packed)
                return Reply(Status(status), value)
            return Reply(RESULT, (result_digest, packed, REPEATED))
        events = context._event_count  # noqa: SLF001 - internal API
        before = self._summary(name)
        reply = apply(without_key(operation))
        if reply.status is OK or reply.status is RESULT:
            is_silent = context._event_count == events  # noqa: SLF001 - internal API
            is_unchanged = is_silent and _says_no(method, reply)
            digest = with_flags(digest, IS_UNCHANGED) if is_unchanged else digest
            digest = with_flags(digest, IS_REMOVAL) if method in _REMOVALS else digest
            reply, result_digest, size, packed = storable(reply)
        elif flags_in(digest) & WAITS:
            return reply
        else:
            digest = with_flags(digest, IS_UNCHANGED | HAS_FAILED)
            result_digest, size, packed = b"", 0, pickle.dumps((int(reply.status), reply.value), 5)
        until = context.stamp + ttl_ms
        if self._takes_outcome(name, key, digest):
            self._keys.add(name, key, (until, digest, result_digest, size), packed)
            self._note_progress(name, key, until, digest, before)
            if flags_in(digest) & (IS_OVERWRITE | IS_UNCHANGED) == IS_OVERWRITE:
                self._note_overwrite(operation, until, digest)
        return reply

    def look_up(self, name: str, key: str, digest: bytes) -> TurnKeyAnswer:
        """Check the key of a call to an actor, which runs outside the log."""
        verdict = self._check(name, key, digest)
        if isinstance(verdict, Exception):
            return TurnKeyAnswer(b"", describe(verdict), NO_SALT, False)
        reply = b"" if verdict is None else pickle.loads(self._keys.outcome(name, key)[1])
        renewal = self._stamp(name, target_in(key) + RENEWED) or _NO_PROGRESS
        return TurnKeyAnswer(reply, None, renewal.salt, self._is_from_member(digest))

    def _is_from_member(self, digest: bytes) -> bool:
        origin = KeyOrigin.parse((Stamp.parse(digest) or _NO_PROGRESS).origin)
        store = self._stores.get(origin.group)
        return store is not None and store.hosts.has_host(origin.host)

    def store(self, name: str, key: str, until: int, digest: bytes, reply: bytes) -> None:
        """Store the outcome of a call to an actor."""
        if self._takes_outcome(name, key, digest):
            self._keys.store(name, key, until, digest, reply)
            self._note_progress(name, key, until, digest)

    def _check(self, name: str, key: str, digest: bytes) -> Stamp | Exception | None:
        """Return the stamp of the outcome to repeat, an error, or None to apply the call."""
        stamp = Stamp.parse(digest)
        if stamp is None or len(digest) > MAX_STAMP_BYTES:
            return _malformed()
        stored_digest = self._keys.digest(name, key)
        if stored_digest == RESULT_ERASED:
            return actor_erased()
        stored = Stamp.parse(stored_digest)
        if stored is None and not self._is_from_member(digest):
            return TurnCancelled("the call was not applied: its method's host was replaced")
        if stored is None or stored.flags & IS_SPENT:
            return None
        if stamp.flags & IS_SHARED:
            is_first = stored.attempt == stamp.attempt or stored.flags & IS_UNCHANGED
            return None if is_first else _unknown_call(stamp)
        must_settle = stored.flags & (HAS_FAILED if name in self._stores else IS_UNCHANGED)
        if must_settle and not stored.flags & IS_SETTLED:
            return stored
        if stored.flags & IS_UNCHANGED:
            return stored if self._progress(name, key, stored).order > stored.order else None
        return stored

    def _must_overwrite(self, operation: Operation, stored: Stamp) -> bool:
        """Return whether a value is still as the turn's several overwrites have left it."""
        name, _, (key, *_) = operation
        if stored.flags & (IS_OVERWRITE | IS_UNCHANGED) != IS_OVERWRITE:
            return False
        latest = self._stamp(name, _overwritten_key(key))
        is_own = latest is not None and latest.salt == self._value_salt(operation)
        return is_own and not self._progress(name, key, stored).flags & FOLLOWS_OVERWRITE

    def _note_overwrite(self, operation: Operation, until: int, digest: bytes) -> None:
        """Remember an overwritten value, if the turn has overwritten it before."""
        name, _, (key, *_) = operation
        if any(other != key for other in self._keys.listed(name, kind_in(key), "")):
            stamp = Stamp.parse(digest) or _NO_PROGRESS
            latest = stamp._replace(salt=self._value_salt(operation), flags=0)
            self._mark(name, _overwritten_key(key), until, latest)

    def _value_salt(self, operation: Operation) -> bytes:
        """Describe what a call overwrites: one key of a map, or else its whole object."""
        name, _, (_, _, _, method, *arguments) = operation
        machine = self._objects.get(name)
        map_key = arguments[0] if arguments and method not in _REMOVALS else None
        if not (isinstance(machine, Map) and type(map_key) is str):
            return _salt_of(self._summary(name))
        entry = machine.entry(map_key)
        return _salt_of(None if entry is None else entry[1])  # its version

    def _takes_outcome(self, name: str, key: str, digest: bytes) -> bool:
        """Remove what a key has stored and return whether a new outcome should replace it."""
        stored = self._keys.digest(name, key)
        if not stored:
            return True
        if stored == RESULT_ERASED:
            return False
        if not (flags_in(stored) & IS_UNCHANGED or flags_in(digest) & IS_OVERWRITE):
            return False  # of the calls that share a key, the first change counts
        self._keys.drop(name, key)
        return not flags_in(stored) & IS_SPENT

    def _note_progress(
        self, name: str, key: str, until: int, digest: bytes, before: object = None
    ) -> None:
        """Update an attempt's progress after a call. `before` is the object's earlier summary."""
        if (stamp := Stamp.parse(digest)) is None:
            return
        earlier = self._progress(name, key, stamp)
        is_new = earlier is _NO_PROGRESS
        if is_new and not stamp.flags & _STARTS_PROGRESS:
            return
        order = max(earlier.order, 0 if stamp.flags & IS_UNCHANGED else stamp.order)
        is_own = is_new or earlier.salt == _salt_of(before)
        salt = _salt_of(self._summary(name)) if is_own else NO_SALT
        flags = IS_UNCHANGED | (earlier.flags | stamp.flags) & FOLLOWS_OVERWRITE
        progress = stamp._replace(salt=salt, flags=flags, order=order)
        self._keys.store(name, _progress_key(key, stamp), until, progress.pack(), b"")

    def _progress(self, name: str, key: str, stamp: Stamp) -> Stamp:
        """Return the progress of a stamp's attempt on a key's target."""
        return self._stamp(name, _progress_key(key, stamp)) or _NO_PROGRESS

    def _summary(self, name: str) -> object:
        """Return a value that shows whether a collection has changed."""
        machine = self._objects.get(name)
        if isinstance(machine, Items):
            return machine.activity
        if isinstance(machine, Map):
            return machine.revision()
        size = getattr(machine, "size", None)
        return size() if callable(size) else None

    def _is_untouched(self, name: str, key: str, stamp: Stamp) -> bool:
        """Return whether only a stamp's attempt has changed an object since its progress began."""
        return self._progress(name, key, stamp).salt == _salt_of(self._summary(name))

    def _undo(self, name: str, key: str, removal: Stamp, method: str) -> bool:
        """Forget the changes that followed a stored removal, if it is safe to apply it again."""
        if not (removal.flags & IS_REMOVAL and self._is_untouched(name, key, removal)):
            return False
        changes = self._changes(name, key)
        later = {other: each for other, each in changes if each.order > removal.order}
        if method not in _CLEARS and not all(each.flags & IS_OVERWRITE for each in later.values()):
            return False
        for other in later:
            self._keys.drop(name, other)
        return True

    def _stamp(self, name: str, key: str) -> Stamp | None:
        return Stamp.parse(self._keys.digest(name, key))

    def _changes(self, name: str, key: str) -> Iterator[tuple[str, Stamp]]:
        """Yield the stored calls of a key's turn that changed or emptied the key's target."""
        for other in self._keys.listed(name, target_in(key), ""):
            stamp = self._stamp(name, other)
            if stamp is not None and (stamp.flags & IS_REMOVAL or not stamp.flags & IS_UNCHANGED):
                yield other, stamp

    # -- the end of an attempt ------------------------------------------------------------------

    def spend(self, context: Context, group: str, rows: Iterable[SpentRow]) -> None:
        """Apply the rows of a commit to `group`."""
        for _, action, name, key, result, own_stamp in rows:
            if not is_turn_key(key):
                continue
            stamp = self._stamp(name, key)
            is_late = action in (DROP_LATE, KEEP_LATE)
            is_change = is_late if stamp is None else not stamp.flags & IS_UNCHANGED
            if result and is_change and (own := self._stamp(group, result)) is not None:
                changed = own._replace(flags=own.flags & ~IS_UNCHANGED).pack()
                self._keys.set_digest(group, result, changed)
                self._note_progress(group, result, context.stamp + TTL_MS, changed)
            if action in (DROP, DROP_LATE) and stamp is not None:
                self._keys.drop(name, key)
                self._keys.drop(name, _progress_key(key, stamp))
                if stamp.flags & IS_OVERWRITE:
                    self._keys.drop(name, _overwritten_key(key))
            elif is_late and not self._keys.digest(name, key):
                mark = _NO_PROGRESS._replace(flags=IS_SPENT, origin=KeyOrigin("", "", []).pack())
                self._mark(name, key, context.stamp + _LATE_CALL_MS, mark)
            elif action in (SETTLE, SETTLE_IF_SAFE) and stamp is not None:
                is_at_risk = action == SETTLE_IF_SAFE and stamp.flags & DELETES
                if not is_at_risk or self._is_untouched(name, key, stamp):
                    self._settle(name, key, stamp, Stamp.parse(own_stamp) or stamp)
            elif action == RESET or (action in (RENEW, RESTART) and is_change):
                keys = [key] if action == RESTART else self._keys.listed(name, target_in(key), "")
                for other in list(keys):
                    self._keys.drop(name, other)
                if stamp is not None:
                    mark = stamp._replace(salt=stamp.attempt + stamp.order.to_bytes(8), flags=0)
                    self._mark(name, target_in(key) + RENEWED, context.stamp + TTL_MS, mark)

    def _settle(self, name: str, key: str, stored: Stamp, own: Stamp) -> None:
        """Settle a call. A repeated outcome passes to the attempt that went on to build on it."""
        if stored.flags & IS_UNCHANGED and self._progress(name, key, own).order > own.order:
            stored = stored._replace(attempt=own.attempt, order=own.order)
        settled = stored._replace(flags=stored.flags & ~IS_CLEANUP | IS_SETTLED)
        self._keys.set_digest(name, key, settled.pack())

    def _mark(self, name: str, key: str, until: int, stamp: Stamp) -> None:
        self._keys.store(name, key, until, with_flags(stamp.pack(), IS_UNCHANGED), b"")

    def unrepeated_cleanups(self, made: list[tuple[str, str]]) -> list[tuple[str, str, bool]]:
        """Return the calls that may have undone what a successful rerun has skipped.

        `made` lists the rerun's keys, each after its object. So does the result, which also says
        whether each call was made while handling an error.
        """
        repeated = set(made)
        targets = {(name, target_in(key)): (name, key) for name, key in made}.values()
        return [
            (name, other, bool(stamp.flags & IS_CLEANUP))
            for name, key in targets
            for other, stamp in _undoing(self._changes(name, key), name, repeated)
        ]

    # -- lifetimes ------------------------------------------------------------------------------

    def note_revived(self, context: Context, group: str, anchor: Anchor) -> None:
        """Keep the keys of a dead message that has a new place in its slot."""
        origin = KeyOrigin(group, "", [anchor]).pack()
        mark = _NO_PROGRESS._replace(origin=origin)
        self._mark(group, _revival_key(anchor.name), context.stamp + TTL_MS, mark)

    def extension_ms(self, key: str, digest: bytes) -> int:
        """Return how much longer a key must be kept now that it has expired, or 0."""
        stamp = Stamp.parse(digest) if is_turn_key(key) else None
        anchors = () if stamp is None else KeyOrigin.parse(stamp.origin).anchors
        return _EXTENSION_MS if any(self._is_open(each, key) for each in anchors) else 0

    def _is_open(self, anchor: Anchor, key: str) -> bool:
        if anchor.kind == "step":
            return self._is_step_open(anchor.name)
        if (store := self._stores.get(anchor.group)) is None:
            return False
        if store.may_run_again(anchor):
            return True
        revival = _revival_key(anchor.name)
        return key != revival and bool(self._keys.digest(anchor.group, revival))


def _undoing(
    changes: Iterable[tuple[str, Stamp]], name: str, repeated: set[tuple[str, str]]
) -> Iterator[tuple[str, Stamp]]:
    """Yield the changes to one target that follow a repeated one, but were not repeated.

    An attempt's last change counts, unless it was an ordinary call that the rerun has made with
    other arguments. After a removal, any change counts, since the removal would have discarded it.
    """
    ordered = sorted(changes, key=lambda change: (change[1].attempt, change[1].order))
    last = {stamp.attempt: key for key, stamp in ordered}
    remade = {kind_in(key): at for at, (key, _) in enumerate(ordered) if (name, key) in repeated}
    skipped = 0  # the flags of the repeated changes so far, plus one to show that there are any
    for at, (key, stamp) in enumerate(ordered):
        if (name, key) in repeated:
            skipped |= stamp.flags | 1
        elif skipped & IS_REMOVAL:
            yield key, stamp
        elif skipped and last[stamp.attempt] == key:
            only_sets = stamp.flags & (IS_OVERWRITE | DELETES) == IS_OVERWRITE
            is_replaced = only_sets or remade.get(kind_in(key), 0) > at
            if stamp.flags & IS_CLEANUP or not is_replaced:
                yield key, stamp


def _progress_key(key: str, stamp: Stamp) -> str:
    return target_in(key) + stamp.attempt.hex().rjust(CALL_DIGITS)


def _overwritten_key(key: str) -> str:
    return kind_in(key) + "overwritten".rjust(CALL_DIGITS - KIND_DIGITS)


def _salt_of(summary: object) -> bytes:
    return blake2b(repr(summary).encode(), digest_size=len(NO_SALT)).digest()


def _revival_key(message_id: str) -> str:
    return message_id + MARK + "revived".ljust(32 + CALL_DIGITS)


def _says_no(method: str, reply: Reply) -> bool:
    """Return whether a standard object's reply is that of a call that had nothing to do."""
    value = reply.value
    first = value[0] if type(value) is tuple and value else value
    is_none = value == 0 and (method in _REMOVALS or method.endswith("_many"))
    return reply.status is OK and (value is None or first is False or is_none)


def _malformed() -> InvalidArguments:
    return InvalidArguments("the call with an idempotency key is malformed")


def _unknown_call(stamp: Stamp) -> Exception:
    if stamp.flags & IS_OVER_LIMIT:
        advice = "It made too many calls to tell them apart: divide the work among messages"
        return TooLarge(_UNKNOWN.format(advice))
    advice = "The arguments cannot be compared: pass simpler values, or give the call a key"
    return InvalidArguments(_UNKNOWN.format(advice))
