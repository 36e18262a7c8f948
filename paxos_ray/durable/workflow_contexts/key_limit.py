"""Limits the keys of a step's attempt, without letting a rerun double a call.

Key capacity is shared island-wide, so an attempt makes its later calls without keys. Before the
first of them, it leaves a note on the island. A rerun that finds the note can repeat the calls
whose keys the step holds, but must refuse any other, which may have been applied already.

Overwrites have their own limit, and need no note, since repeating them is harmless. The exception
is an overwrite that is followed by another change of the same data, which a rerun would skip.

A note carries the number of checkpoints that came after earlier notes. It does not concern an
attempt that resumes from a later checkpoint.
"""

import threading
from collections import Counter
from enum import Enum, auto
from typing import Final

from paxos_ray.durable.calling.call_keys import MAX_KEYS
from paxos_ray.durable.workflow_contexts.call_targets import CallTarget, Write
from paxos_ray.durable.workflow_contexts.step_records import StepRecords, note_of
from paxos_ray.machines.actors.schema.retention_rows import tag_of
from paxos_ray.machines.errors import TooLarge

_KIND: Final = "no key"

_ANY_TARGET: Final = ""
"""The subject of the note about calls other than overwrites."""

_MAX_ENTRIES: Final = 100_000
"""After this many map entries were overwritten without keys, the whole map counts as such."""


class Budget(Enum):
    """A kind of call of which `MAX_KEYS` get keys."""

    OVERWRITES = auto()
    QUEUES = auto()
    OTHERS = auto()


class KeyLimit:
    """Counts one attempt's keys, and notes its calls without keys. Thread-safe."""

    def __init__(self, records: StepRecords, is_repeat: bool) -> None:
        self._records = records
        self._lock = threading.RLock()
        self._used: Counter[Budget] = Counter()
        self._overwritten: dict[CallTarget, set[str | None]] = {}  # without keys; see `Write.entry`
        self._noted: set[str] = set()  # the subjects of its notes since the last checkpoint
        self._earlier: dict[str, int] | None = None if is_repeat else {}  # see `_earlier_notes`
        self._checkpoints = 0

    def take(self, budget: Budget) -> bool:
        """Count a call, and return whether it gets a key."""
        with self._lock:
            self._used[budget] += 1
            return self._used[budget] <= MAX_KEYS

    def may_be_doubled(self, write: Write) -> bool:
        """Return whether an earlier attempt may have made this call without a key. May block."""
        if not (earlier := self._earlier_notes()):
            return False
        subject = _subject_of(write.target) if write.role.is_repeatable else _ANY_TARGET
        return earlier.get(subject, -1) >= self._checkpoints

    def _earlier_notes(self) -> dict[str, int]:
        """Return the highest number of checkpoints in earlier attempts' notes, by subject."""
        with self._lock:
            if self._earlier is None:
                self._earlier = dict(map(tuple, sorted(self._records.notes(_KIND))))
            return self._earlier

    def note(self, write: Write, has_key: bool) -> None:
        """Record a call that is about to be made. Blocks until any note about it is stored."""
        if has_key and not self._overwritten:
            return
        with self._lock:
            if not write.role.is_repeatable:
                entries = self._overwritten.get(write.target, ())
                if entries and (write.entry is None or write.entry in entries or None in entries):
                    self._store(_subject_of(write.target))
                if not has_key:
                    self._store(_ANY_TARGET)
            elif not has_key:
                entries = self._overwritten.setdefault(write.target, set())
                entries.add(write.entry if len(entries) < _MAX_ENTRIES else None)

    def _store(self, subject: str) -> None:
        if subject not in self._noted:
            self._records.change_notes([note_of(_KIND, (subject, self._checkpoints))]).result()
            self._noted.add(subject)

    def resume(self, checkpoints: int) -> None:
        """Continue from a checkpoint for which `at_checkpoint` returned this number."""
        with self._lock:
            self._checkpoints = max(self._checkpoints, checkpoints)
            self._noted.clear()

    def at_checkpoint(self) -> int:
        """Return the number to store in a new checkpoint."""
        with self._lock:
            # The calls of an earlier attempt may lie beyond this checkpoint.
            if self._noted and max(self._earlier_notes().values(), default=-1) < self._checkpoints:
                self.resume(self._checkpoints + 1)
            return self._checkpoints


def _subject_of(target: CallTarget) -> str:
    return tag_of(repr(tuple(target)))


def may_be_doubled_error(step: str, write: Write) -> TooLarge:
    """Return the error for a rerun's call that an earlier attempt may have made without a key."""
    return TooLarge(
        f"the step {step} is running again, and its call to {write.name} was not made, because an "
        f"earlier attempt may have made it: only {MAX_KEYS:,} calls of an attempt get idempotency "
        "keys. Use several steps, or batches such as put_many. To make all of the step's calls "
        "again, retry the run from this step with new_keys=True"
    )


def limit_in_old_journal(step: str, budget: Budget) -> str:
    """Return the warning for a call past the limit in a run without notes, or raise `TooLarge`."""
    if budget is not Budget.QUEUES:
        raise TooLarge(
            f"a step can make at most {MAX_KEYS:,} calls that get idempotency keys: use "
            "several steps, or step.options(idempotency_keys=False)"
        )
    return (
        f"the step {step} made more than {MAX_KEYS:,} calls to queues. The rest are not "
        "deduplicated if it runs again: use put_many, or several steps"
    )
