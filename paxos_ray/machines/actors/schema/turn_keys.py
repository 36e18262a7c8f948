"""The automatic idempotency keys of a method's calls, called *turn keys* (rule "calls once").

A turn key ends with the calling turn's `call_id` and an ID for the call. The keys of one turn for
one target thus share a prefix. In place of a digest, the key has a `Stamp`, which describes the
attempt that made the call. `replica.turn_keys` has the rules.

All of this is part of the stored state since `Feature.TURN_KEYS`.
"""

import json
import struct
from typing import Any, Final, NamedTuple

MARK: Final = "\0 turn "
CALL_DIGITS: Final = 24
"""The length of the ID for a call."""

KIND_DIGITS: Final = 8
"""How much of that ID is shared by calls to one method, or by overwrites of one map key."""

RENEWED: Final = "renewed".ljust(CALL_DIGITS)
"""Replaces the ID for a call in the key that records a target's latest renewal."""

TTL_MS: Final = 120_000
"""How long a turn key is kept before the store checks whether its turn can still run again."""

MAX_STAMP_BYTES: Final = 16_384

_SUFFIX_LENGTH: Final = len(MARK) + 32 + CALL_DIGITS

# The flags of a `Stamp`. The caller sets these:
MAY_REPEAT: Final = 1
"""An earlier attempt may have made the call, so the key must be looked up."""
IS_CLEANUP: Final = 2
"""The call was made while an exception was being handled."""
IS_OVER_LIMIT: Final = 4
IS_INCOMPARABLE: Final = 8
IS_SHARED: Final = IS_OVER_LIMIT | IS_INCOMPARABLE
"""The key stands for all of the turn's calls to the target that cannot have their own."""
WAITS: Final = 16
"""The caller waits for the cause of a refusal to pass, so a refusal is not stored."""
IS_OVERWRITE: Final = 32
FOLLOWS_OVERWRITE: Final = 64
"""The call may build on an overwrite that the attempt has made to the same target."""
DELETES: Final = 4096
"""The call only removes data."""
# These describe the stored outcome:
IS_UNCHANGED: Final = 128
HAS_FAILED: Final = 256
IS_REMOVAL: Final = 512
IS_SETTLED: Final = 1024
"""The attempt has failed, so a call that changed nothing may be tried again."""
IS_SPENT: Final = 2048
"""The turn was committed before its call arrived, so the call's outcome is not needed."""

NO_SALT: Final = bytes(16)

_HEAD: Final = struct.Struct(">16sHI8s")
_FLAGS: Final = slice(len(NO_SALT), len(NO_SALT) + 2)


class Stamp(NamedTuple):
    """The digest of a call with a turn key.

    Attributes:
        salt: Makes the callee's `call_id` differ from the one that an earlier call had.
        flags: The constants above.
        order: The call's position among the attempt's calls.
        attempt: Identifies the attempt. It starts with the time, so later attempts sort last.
        origin: A packed `KeyOrigin`.
    """

    salt: bytes
    flags: int
    order: int
    attempt: bytes
    origin: bytes

    def pack(self) -> bytes:
        """Return the digest."""
        return _HEAD.pack(self.salt, self.flags, self.order, self.attempt) + self.origin

    @classmethod
    def parse(cls, digest: bytes) -> Stamp | None:
        """Reverse `pack`. Returns None for any other digest, such as an erased key's."""
        origin = digest[_HEAD.size :]
        return cls(*_HEAD.unpack_from(digest), origin) if origin.startswith(b'["') else None  # type: ignore[call-arg]


class Anchor(NamedTuple):
    """A call, message or step whose code can run again, and thus keeps keys alive.

    Attributes:
        kind: `"call"`, `"message"` or `"step"`.
        name: The ID of the caller or the message, or the step's holder.
        group: The name of the group that handles the call or message.
        slot: Its slot.
        number: Its number in that slot.
        actor: The encoded key of a message's actor.
    """

    kind: str
    name: str
    group: str = ""
    slot: int = 0
    number: int = 0
    actor: str = ""


class KeyOrigin(NamedTuple):
    """The `host` of `group` that made a call, and the work for which its key is kept."""

    group: str
    host: str
    anchors: list[Anchor]

    def pack(self) -> bytes:
        """Return the bytes for `Stamp.origin`."""
        return json.dumps(self, separators=(",", ":")).encode()

    @classmethod
    def parse(cls, packed: bytes) -> KeyOrigin:
        """Reverse `pack`. A malformed origin has no host and no anchors."""
        try:
            group, host, anchors = json.loads(packed)
            return cls(str(group), str(host), [_anchor(*each) for each in anchors])
        except TypeError, ValueError, OverflowError, RecursionError:
            return cls("", "", [])


def _anchor(kind: Any, name: Any, group: Any, slot: Any, number: Any, actor: Any) -> Anchor:
    return Anchor(str(kind), str(name), str(group), int(slot), int(number), str(actor))


# The actions of a `SpentRow`.
DROP: Final = 0
"""Remove the key, because its turn is committed."""
DROP_LATE: Final = 1
"""Remove the key of a call that was not answered yet and may arrive later."""
KEEP: Final = 2
"""Let the key expire, because a lost attempt's call may still be on its way."""
KEEP_LATE: Final = 3
"""Let the key expire, because it may be an earlier attempt's, and this call was not answered."""
RENEW: Final = 4
"""If this call changed its target, remove all of the turn's keys for that target."""
RESET: Final = 5
"""Remove all of the turn's keys for this call's target, which something else has changed."""
RESTART: Final = 6
"""Remove the key of a call whose run has failed, so that the next attempt starts another."""
SETTLE: Final = 7
"""Replace `IS_CLEANUP` with `IS_SETTLED`, for a failed attempt's call that undid nothing."""
SETTLE_IF_SAFE: Final = 8
"""Settle a call that preceded a call to an actor, unless it could delete what that actor wrote."""


class SpentRow(NamedTuple):
    """A commit row that says what becomes of the turn key `key` of the object `name`.

    `result` is the turn key of the committed turn itself, if its own actor did not change. It
    counts as a change after all if this call was one. `stamp` is the packed `Stamp` of a call to
    settle.
    """

    slot: int
    action: int
    name: str
    key: str
    result: str
    stamp: bytes


class TurnKeyAnswer(NamedTuple):
    """The result of a lookup: a `reply` to repeat, a described `error`, or a `salt` to run with."""

    reply: bytes
    error: Any
    salt: bytes
    is_from_member: bool
    """Whether the calling host still belongs to its group."""


def is_turn_key(key: str) -> bool:
    """Return whether an idempotency key is a turn key."""
    return key.startswith(MARK, -_SUFFIX_LENGTH)


def target_in(key: str) -> str:
    """Return the prefix that a turn key shares with the turn's other keys for its target."""
    return key[:-CALL_DIGITS]


def kind_in(key: str) -> str:
    """Return the prefix that a turn key shares with those for calls of the same kind."""
    return key[: KIND_DIGITS - CALL_DIGITS]


def flags_in(stamp: bytes) -> int:
    """Return the flags of a packed `Stamp`. A malformed one is left for the store to reject."""
    return int.from_bytes(stamp[_FLAGS]) if len(stamp) > _HEAD.size else MAY_REPEAT


def host_in(stamp: bytes) -> bytes:
    """Return the part of a packed `Stamp` that names the calling host."""
    return stamp[_HEAD.size : stamp.find(b'",[[', _HEAD.size)]


def with_flags(stamp: bytes, flags: int) -> bytes:
    """Return a packed `Stamp` with more flags."""
    return stamp[: _FLAGS.start] + (flags_in(stamp) | flags).to_bytes(2) + stamp[_FLAGS.stop :]
