"""The entries of a run's journal, and its output. Both are stored as pickles of plain tuples."""

from __future__ import annotations

import pickle
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, Self

from paxos_ray.durable.code.function_origins import PackedOrigin
from paxos_ray.machines.actors.schema.step_rows import name_in as name_in
from paxos_ray.machines.level import Feature


class Version:
    """For each rule, the version of journals that has introduced it. It is no enum, whose members
    are slow to look up in Python 3.11."""

    FIRST: Final = 1

    BATCHED_SIGNALS: Final = 2  # see `Entry.is_batched`
    TAKEN_SIGNALS: Final = 2  # see `Entry.taken`
    LEFT_TASKS: Final = 2  # a signal avoids a task that a wait has left behind
    NOTED_STARTS: Final = 2  # see `STARTED`
    HOLDERS: Final = 2  # a run holds its idempotency keys and its children
    NAMED_FIELDS: Final = 2  # in a digest, fields count by their names, and arrays by their content

    CONTENTS: Final = 3  # see `Entry.contents` and `Entry.checksums`
    UNDOS: Final = 3  # see `Entry.undos`
    STARTED_RUNS: Final = 3  # see `Entry.started`
    RETRIED_CHILDREN: Final = 3  # a step's next attempt retries the children that have failed
    FINISHED_IN_ORDER: Final = 3  # `as_completed` keeps the order of tasks that have finished
    FUTILE_CANCELLATIONS: Final = 3  # see `FUTILE_CANCELLATION_COST`
    CARRIED_HOSTS: Final = 3  # see `Entry.process`

    FUNCTIONS: Final = 4  # see `Entry.functions`
    NO_RENAMES: Final = 4  # the method has never got a value in which a field was renamed


VERSION: Final = 4
"""The version of new journals. Whatever changes the digest of a step, or the order in which a
method sees things, needs another version: a run keeps the rules with which it began."""

BEGIN: Final = "begin"
RESULT: Final = "result"
ERROR: Final = "error"
TIMER: Final = "timer"
SIGNAL: Final = "signal"
CANCEL: Final = "cancel"
FOR_THE_METHOD: Final = frozenset((BEGIN, RESULT, ERROR, TIMER, SIGNAL, CANCEL))
"""The kinds of entries that let the method go on. It does not notice the following ones."""

START: Final = "start"  # has the arguments, and the run's random seed as its name
FAILED_ATTEMPT: Final = "failed attempt"  # of a step that is tried again
PUT_BACK: Final = "put back"  # the attempt has got no permit, so its step waits for its limit
NEXT_ATTEMPT: Final = "next attempt"  # the pause before it has ended, or its limit has room
OUTPUT: Final = "output"  # this attempt at a step has emitted something
CHECKPOINT: Final = "checkpoint"  # this step has saved its first one
RESUME: Final = "resume"  # a replay has ended, and steps begin again
HANDOVER: Final = "handover"  # the host has left without beginning the `stopped` steps
RETRY: Final = "retry"  # the run had failed. It goes back to the step `name`, if it has one

LATE: Final = "late"  # an attempt has ended after it was stopped, with a result or an `error`
ABANDONED: Final = "abandoned"  # an attempt that was stopped has outlasted its grace
STARTED: Final = "started"  # a detached attempt has a `process`, or one after a loss is called now
LEFT: Final = "left"  # an attempt still runs while its host leaves by plan
UNREAD: Final = "unread"  # a signal came after the end. The store writes it: see `ActorRuns`
NOTES: Final = frozenset((LATE, ABANDONED, STARTED, LEFT, UNREAD))
"""The kinds of entries that no activation adds. They can come at any time, even after the end."""

PROGRESS: Final = OUTPUT, CHECKPOINT
"""The kinds of entries that an attempt can report before its outcome."""

EMITTED: Final = ""
"""The recipient in `Entry.sent` that stands for the method's own output."""

KEEP: Final = "keep"
"""An emitted value is pickled as the argument of a call. This keyword has `RunOutput.keep`."""

CHANGING: Final = ""
"""The key in `Entry.contents` for a field that replays do not compare."""

PackedProcess = tuple[str, int, bytes, bytes]
"""See `Process`."""


class Entry(NamedTuple):
    """Something has happened to a run at `time_ms` of the wall clock.

    - `name`: the key of a step, or the name of a signal. For requests, see `request_names`.
    - `payload`: the pickle of a value or an exception, by this `version` of the code. `error` is
      the traceback.
    - `due_ms`: the time of a timer, or of the next attempt.
    - `since_ms`: since when the method had waited for this timer or signal.
    - `began`, `stopped`: the keys of the steps that were begun and cancelled in response.
    - `sent`, `patches`: likewise, the recipient and a digest of each message, and the new names of
      `patched`.
    - `kept_keys`: the idempotency keys of a step whose only attempt has failed, each with its
      object. A retry of the run needs them.
    - `is_restart`: the attempt was ended by `Run.restart_step`; or a retry has `new_keys`.
    - `number`: that of the attempt at the step, from 1 on, in a note. A result with a number has no
      payload, because it is the late one of that attempt. A start has the number of the run's
      continuations so far.
    - `taken`: the numbers of the signals that the method has taken in response, from 1 on. The
      first entry after a retry has all that it has taken, since the replay may have taken others.
    - `is_batched`: the method gets this signal only together with the next entry.
    - `detached`: those of the steps in `began` that run in processes of their own.
    - `is_lost`: the attempt has not failed, but its process has died.
    - `labels`: one for each step in `began`, unless none of them has a label.
    - `checksums`: for the steps in `began` that have several arguments, their keys and the
      `checksums_of` their calls.
    - `contents`: the keys of steps and messages with objects among their arguments, and what
      `ArgumentCheck` has read of these.
    - `undos`: those of the steps in `began` that have `undo=True`.
    - `started`: the ids of the runs that the method has started in response, without a `run_id`.
    - `callees`: for the attempts that have ended without a result, the key of the step and the
      fields of each `Callee`.
    - `process`: in a note, that of a detached attempt. Otherwise the host that has added this entry
      and the following ones. Hosts of earlier releases do not name themselves, so in the journals
      that they can run, it holds only for this entry, and each entry that begins steps has it.
    - `spans`: the keys of detached steps, each with the header of the span of its start. The empty
      key stands for a run whose arguments have no such header.
    - `error_type`: the name of the type of the `error`, if the process has a tracer provider.
    - `functions`: names or keys of steps, with the origins that `FunctionCheck` has read.
    - `defaults`: in a start, the pickled defaults of omitted arguments: see `run_defaults`.
    - `replies`: for the history, the requests that the method answered in response. Each has its
      id, the pickled reply if that is small, and the error of `fail`. Replays use `sent`.
    """

    kind: str
    name: str = ""
    payload: bytes = b""
    version: int = 0
    error: str = ""
    due_ms: int = 0
    since_ms: int = 0
    time_ms: int = 0
    began: tuple[str, ...] = ()
    stopped: tuple[str, ...] = ()
    sent: tuple[str, ...] = ()
    patches: tuple[str, ...] = ()
    kept_keys: tuple[tuple[str, str], ...] = ()
    is_restart: bool = False
    number: int = 0
    taken: tuple[int, ...] = ()
    is_batched: bool = False
    detached: tuple[str, ...] = ()
    is_lost: bool = False
    labels: tuple[str, ...] = ()
    checksums: tuple[tuple[str, bytes], ...] = ()
    contents: tuple[tuple[str, bytes], ...] = ()
    undos: tuple[str, ...] = ()
    started: tuple[str, ...] = ()
    callees: tuple[tuple[str, ...], ...] = ()
    process: PackedProcess | None = None
    spans: tuple[tuple[str, str], ...] = ()
    error_type: str = ""
    functions: tuple[tuple[str, tuple[PackedOrigin, ...]], ...] = ()
    replies: tuple[tuple[str, bytes, str], ...] = ()
    defaults: bytes = b""

    def plain(self) -> tuple[object, ...]:
        """The entry's fields as a tuple, without the empty ones at its end from `labels` on."""
        return _trimmed(self)

    def pack(self, changes: Mapping[str, object] = {}) -> bytes:
        """The entry as it is stored, with other values for the fields named in `changes`. That
        costs far less than `_replace`, which visits all fields."""
        fields: list[object] = list(self)
        for name, value in changes.items():
            fields[_PLACES[name]] = value
        has_later_fields = any(fields[_DETACHED:])
        return pickle.dumps(_trimmed(fields) if has_later_fields else tuple(fields[:_DETACHED]), 5)

    @classmethod
    def unpack(cls, packed: bytes) -> Self:
        """The inverse of `pack`. It ignores the fields that later releases append."""
        return cls(*pickle.loads(packed)[: len(cls._fields)])


_PLACES: Final = {name: place for place, name in enumerate(Entry._fields)}
_DETACHED: Final = _PLACES["detached"]
_LABELS: Final = _PLACES["labels"]


def _trimmed(fields: Sequence[object]) -> tuple[object, ...]:
    end = len(fields)
    while end > _LABELS and not fields[end - 1]:
        end -= 1
    return tuple(fields[:end])


class OutputRow(NamedTuple):
    """A pickled value that a step has emitted, or the method if `step` is empty. Without a
    `payload`, it says that the step runs again."""

    step: str
    payload: bytes = b""

    def pack(self) -> bytes:
        """The row as it is stored."""
        return pickle.dumps(tuple(self), 5)


def version_at(level: int) -> int:
    """The version of a new journal, on an island of this feature level."""
    return VERSION if level >= Feature.JOURNALS_4 else 3


def seed_for(version: int, random_hex: str) -> str:
    """The seed of a new run, which also states the version of its journal. A host of release 0.9.0
    cannot read it as a number, so it pauses a run whose rules it does not know."""
    return random_hex if version == Version.FIRST else f"{version}-{random_hex}"


def parse_seed(seed: str) -> tuple[int, str]:
    """The inverse of `seed_for`."""
    version, _, random_hex = seed.rpartition("-")
    return int(version or Version.FIRST), random_hex


def started_group(sent: str) -> str:
    """The group in which a message of `Entry.sent` starts a run; empty for any other message."""
    recipient, _, _ = sent.rpartition(":")
    group, _, method = recipient.rpartition(".")
    return group if method == "start_run" else ""


def ends_with_retry(packed: Sequence[bytes]) -> bool:
    """Whether nothing but notes has happened to a run since it was retried."""
    kinds = (Entry.unpack(each).kind for each in reversed(packed))
    return next(kind for kind in kinds if kind not in NOTES) == RETRY
