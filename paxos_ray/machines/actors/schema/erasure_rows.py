"""An erasure's arguments and results, and the idempotency keys it finds and leaves.

All of this is part of `Feature.ERASURE` or `Feature.ERASED_WORK`.
"""

import re
from typing import Final, NamedTuple

from paxos_ray.machines.actors.schema.retention_rows import tag_of, tag_of_run
from paxos_ray.machines.actors.schema.rows import Plain
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.values.argument_kinds import ArgumentKind, rows_of

ERASED_PER_ENTRY: Final = 100
"""The maximum number of rows of each kind erased per log entry."""
SEARCHED_PER_ENTRY: Final = 1_000
"""The maximum number of rows read per log entry from a table not indexed by actor."""

RESULT_ERASED: Final = b"the actor of this call has been erased"
"""A sentinel that replaces a call's digest. Real digests are shorter."""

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
    """An erasure's position in the tables that it has to scan.

    Attributes:
        dead: The ID of the last dead message scanned in the group.
        dead_outside: The ID of the last dead message scanned on the island.
        waiting_outside: The number of the last waiting message scanned outside the group.
        key: The last idempotency key scanned.
        was_deleted: Whether the host deleted the actor for this erasure, in which case any state
            belongs to a new actor.
    """

    dead: int = 0
    dead_outside: int = 0
    waiting_outside: int = 0
    key: str = ""
    was_deleted: bool = False


_CURSORS = rows_of(ErasureCursor)
CURSOR: Final = ArgumentKind("the cursor of an erasure", lambda value: _CURSORS.fits([value]))


class ErasureProgress(NamedTuple):
    """The result of one erasure entry.

    Attributes:
        erased: The number of rows erased.
        cursor: The cursor for the next entry, or None if nothing is left.
    """

    erased: int
    cursor: Plain[ErasureCursor] | None


def key_prefixes(actor: str) -> list[str]:
    """Return the prefixes of an actor's idempotency keys.

    There is one for aliases, one for calls, messages and starts, and one for signals.
    """
    return [alias_of(actor, ""), f"{len(actor)}:{actor}", f"{len(actor)}{actor}"]


def is_hashed(key: str) -> bool:
    """Return whether an idempotency key was too long and so has no actor prefix."""
    return _HASHED.match(key) is not None


def alias_of(actor: str, key: str) -> str:
    """Return the *alias* that lets an erasure find a hashed key (see `is_hashed`)."""
    return _ALIAS + tag_of(actor) + key


def aliased_key(key: str) -> str:
    """Reverse `alias_of`, or return an empty string if the key is not an alias."""
    return key[len(alias_of("", "")) :] if key.startswith(_ALIAS) else ""


def key_of_erased_run(actor: str, id: str) -> str:
    """Return the idempotency key that keeps an erased run from being started again."""
    return _ERASED_RUN + tag_of_run(actor, id)


def fence_key(run_tag: str) -> str:
    """Return the idempotency key that keeps an erased run's steps from writing."""
    return _FENCE + run_tag


def rejected_start(group: str, actor: str, id: str, method: str) -> Operation:
    """Build the dead message for a method's attempt to start an erased run.

    The message omits the arguments, which may be the erased data, so it fails again if revived.
    """
    return group, "actors.start_run", (actor, id, method, b"", RESULT_ERASED, True)


def is_rejected_start(operation: Operation) -> bool:
    """Return whether an operation came from `rejected_start`."""
    _, method, arguments = operation
    return method == "actors.start_run" and RESULT_ERASED in arguments
