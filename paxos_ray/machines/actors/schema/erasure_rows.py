"""The arguments and answers of an erasure, and the idempotency keys that it finds and leaves.

All of this is part of `Feature.ERASURE` or `Feature.ERASED_WORK`.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from paxos_ray.machines.actors.schema.holders import tag_of, tag_of_run
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.values.argument_kinds import ArgumentKind, rows_of
from paxos_ray.machines.values.paged_snapshot import Fields

ERASED_PER_ENTRY: Final = 100
"""The most rows of each kind that one entry erases."""
SEARCHED_PER_ENTRY: Final = 1_000
"""The most rows that one entry reads of a table that has no index by actor."""

RESULT_ERASED: Final = b"the actor of this call has been erased"
"""In place of the digest of a call, which is shorter."""

ERASED_NOTE: Final = "its actor was erased"
"""The note of a run that an erasure has cancelled and is about to remove."""

FENCE_MS: Final = 86_400_000
"""How long the store rejects writes from the steps of an erased run."""
MAX_FENCED_AGE_MS: Final = 3_600_000
"""Runs that ended longer ago get no fence, so a long history does not fill the table of keys."""

_FENCE: Final = "\0 erased steps "
_ALIAS: Final = "\0 key of "
_ERASED_RUN: Final = "\0 erased run "
_HASHED: Final = re.compile(r"[0-9a-f]{64}(\0|\Z)")  # see `IdempotencyKey.within`


class ErasureCursor(NamedTuple):
    """How far an erasure has searched the tables in which rows stay: the id of the last `dead`
    message of the group, that of the last one of the island, the number of the last message that
    waits outside the group, and the last idempotency `key`. If the actor `was_deleted` by its host
    for this erasure, any state that it has is that of a new actor."""

    dead: int = 0
    dead_outside: int = 0
    waiting_outside: int = 0
    key: str = ""
    was_deleted: bool = False


_CURSORS = rows_of(ErasureCursor)
CURSOR: Final = ArgumentKind("the cursor of an erasure", lambda value: _CURSORS.fits([value]))


class ErasureProgress(NamedTuple):
    """The number of rows that an entry has `erased`, and the plain `ErasureCursor` for the next
    entry. That is None if nothing is left."""

    erased: int
    cursor: Fields | None


def key_prefixes(actor: str) -> list[str]:
    """The beginnings of an actor's idempotency keys: those of its aliases, of its calls,
    messages and starts, and of its signals."""
    return [alias_of(actor, ""), f"{len(actor)}:{actor}", f"{len(actor)}{actor}"]


def is_hashed(key: str) -> bool:
    """Whether an idempotency key was too long, so that it does not begin with its actor."""
    return _HASHED.match(key) is not None


def alias_of(actor: str, key: str) -> str:
    """The *alias* that is stored alongside a key which `is_hashed`, for an erasure to find it."""
    return _ALIAS + tag_of(actor) + key


def aliased_key(key: str) -> str:
    """The inverse of `alias_of`; empty if the key is no alias."""
    return key[len(alias_of("", "")) :] if key.startswith(_ALIAS) else ""


def key_of_erased_run(actor: str, id: str) -> str:
    """The idempotency key that keeps an erased run from being started again."""
    return _ERASED_RUN + tag_of_run(actor, id)


def fence_key(run_tag: str) -> str:
    """The idempotency key that keeps the steps of an erased run from writing."""
    return _FENCE + run_tag


def rejected_start(group: str, actor: str, id: str, method: str) -> Operation:
    """The dead message for a method's start of an erased run. It omits the arguments, which may be
    the erased data, so it fails again if it is revived."""
    return group, "actors.start_run", (actor, id, method, b"", RESULT_ERASED, True)


def is_rejected_start(operation: Operation) -> bool:
    """Whether an operation came from `rejected_start`."""
    _, method, arguments = operation
    return method == "actors.start_run" and RESULT_ERASED in arguments
