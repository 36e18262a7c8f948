"""A run's journal entries and output rows, both stored as pickled plain tuples."""

import pickle
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, Self

from paxos_ray.durable.code.function_origins import PackedOrigin
from paxos_ray.machines.actors.schema.step_rows import name_in as name_in


class Misfit(Exception):
    """Raised when replayed code does not match the journal."""

    __module__ = "paxos_ray.durable.workflows.execution"  # its name in stored errors


class Version:
    """The journal version that introduced each rule."""

    FIRST: Final = 1

    BATCHED_SIGNALS: Final = 2  # see `Entry.is_batched`
    TAKEN_SIGNALS: Final = 2  # see `Entry.taken`
    LEFT_TASKS: Final = 2  # signal delivery avoids tasks left behind by a wait
    NOTED_STARTS: Final = 2  # see `STARTED`
    HOLDERS: Final = 2  # a run holds its idempotency keys and its children
    NAMED_FIELDS: Final = 2  # digests cover fields by name and arrays by content

    CONTENTS: Final = 3  # see `Entry.contents` and `Entry.checksums`
    UNDOS: Final = 3  # see `Entry.undos`
    STARTED_RUNS: Final = 3  # see `Entry.started`
    RETRIED_CHILDREN: Final = 3  # a step's next attempt retries its failed children
    FINISHED_IN_ORDER: Final = 3  # `as_completed` preserves the order of finished tasks
    FUTILE_CANCELLATIONS: Final = 3  # see `FUTILE_CANCELLATION_COST`
    CARRIED_HOSTS: Final = 3  # see `Entry.process`

    FUNCTIONS: Final = 4  # see `Entry.functions`
    NO_RENAMES: Final = 4  # the method has never received a value with a renamed field

    AWAITED_STEPS: Final = 5  # a statement that discards a step fails the run
    PORTABLE_DIGESTS: Final = 5  # the digests of steps and their calls ignore the Python version
    REUSED_NUMBERS: Final = 5  # a step's call takes the number of an equal one that was refused
    STEP_NOTES: Final = 5  # a step's attempts check their calls against each other's notes
    CHOSEN_KEYS: Final = 5  # a retry from a step needs `new_keys` if it would skip calls

    UNCHANGED_ACTORS: Final = 5  # a step that changes its actor fails the run
    FAITHFUL_PICKLES: Final = 5  # a run cannot store an object that would load as something else
    CLOSED_GENERATORS: Final = 5  # a run closes the method's async generators before it ends
    EQUAL_HANDLES: Final = 5  # handles of methods, objects and groups compare by their target


VERSION: Final = 5
"""The version of new journals, from `Feature.PORTABLE_DIGESTS` on.

Any change to step digests or to the order in which a method observes events requires a new version,
because a run keeps the rules that it started with.
"""

BEGIN: Final = "begin"
RESULT: Final = "result"
ERROR: Final = "error"
TIMER: Final = "timer"
SIGNAL: Final = "signal"
CANCEL: Final = "cancel"
FOR_THE_METHOD: Final = frozenset((BEGIN, RESULT, ERROR, TIMER, SIGNAL, CANCEL))
"""The entry kinds that resume the method. The kinds below are invisible to it."""

START: Final = "start"  # holds the arguments; its name is the run's random seed
FAILED_ATTEMPT: Final = "failed attempt"  # the step will be retried
PUT_BACK: Final = "put back"  # the attempt got no permit, so the step waits for its limit
NEXT_ATTEMPT: Final = "next attempt"  # the retry delay elapsed, or the limit has capacity
OUTPUT: Final = "output"  # the step's current attempt emitted output
CHECKPOINT: Final = "checkpoint"  # the step saved its first checkpoint
RESUME: Final = "resume"  # a replay finished, and steps restart
HANDOVER: Final = "handover"  # the host left without starting the steps in `stopped`
RETRY: Final = "retry"  # a failed run is retried, from the step in `name` if that is set

LATE: Final = "late"  # a stopped attempt finished with a result or an `error`
ABANDONED: Final = "abandoned"  # a stopped attempt exceeded its grace period
# A detached attempt has a `process`, or an attempt that replaces a lost one is being called.
STARTED: Final = "started"
LEFT: Final = "left"  # an attempt is still running during its host's planned shutdown
UNREAD: Final = "unread"  # a signal arrived after the end; written by the store (`ActorRuns`)
NOTES: Final = frozenset((LATE, ABANDONED, STARTED, LEFT, UNREAD))
"""The entry kinds written outside activations, at any time, even after the run ends."""

PROGRESS: Final = OUTPUT, CHECKPOINT
"""The kinds of entries that an attempt can report before its outcome."""

EMITTED: Final = ""
"""The recipient in `Entry.sent` that represents the method's own output."""

KEEP: Final = "keep"
"""The keyword that holds `RunOutput.keep`. Emitted values are pickled as call arguments."""

CHANGING: Final = ""
"""The key in `Entry.contents` for a field that replays do not compare."""

PackedProcess = tuple[str, int, bytes, bytes]
"""See `Process`."""


class Entry(NamedTuple):
    """One event in a run's journal, together with the method's reaction to it.

    Attributes:
        name: A step key or signal name. For requests, see `request_names`.
        payload: A pickled value or exception.
        version: The version of the code that pickled the payload.
        error: The traceback.
        due_ms: When a timer or the next attempt is due.
        since_ms: When the method started waiting for this timer or signal.
        time_ms: The wall-clock time of the event.
        began: The keys of the steps started in response.
        stopped: The keys of the steps cancelled in response.
        sent: The recipient and digest of each message sent in response.
        patches: The new names passed to `patched` in response.
        kept_keys: The idempotency keys, each with its object, of a step whose only attempt failed.
            Retrying the run requires them.
        is_restart: Whether `Run.restart_step` ended the attempt, or whether a retry uses
            `new_keys`.
        number: In a note, the attempt number, starting at 1. A result with a number refers to that
            attempt's late result and has no payload. In a start entry, the number of continuations
            so far.
        taken: The numbers, starting at 1, of the signals consumed in response. The first entry
            after a retry lists all consumed signals, because the replay may have consumed different
            ones.
        is_batched: Whether this signal is delivered only together with the next entry.
        detached: The steps in `began` that run in their own processes.
        is_lost: Whether the attempt's process died, as opposed to the attempt failing.
        labels: One label for each step in `began`, or empty if none has a label.
        checksums: The key and `checksums_of` value of each step in `began` that has several
            arguments.
        contents: The keys of steps and messages with object arguments, and the digests that
            `ArgumentCheck` computed for those objects.
        undos: The steps in `began` that have `undo=True`.
        started: The IDs of the runs started in response without an explicit `run_id`.
        callees: The step key and the fields of each `Callee`, for attempts that ended before the
            callee did. A step's result makes undos stop waiting for its callees.
        process: In a note, a detached attempt's process. Otherwise, the host that wrote this entry
            and the following ones. Hosts from earlier releases did not record themselves. In the
            journal versions that they support, the field therefore applies only to this entry, and
            is set in every entry that starts steps.
        spans: The keys of detached steps, each with the header of its start span. The empty key
            represents a run whose arguments carry no such header.
        error_type: The name of the error's type, if the process has a tracer provider.
        functions: Step names or keys, with the origins that `FunctionCheck` read.
        replies: The requests answered in response, for the history. Each item holds the request ID,
            the pickled reply if it is small, and the error passed to `fail`. Replays use `sent`.
        defaults: In a start entry, the pickled defaults of omitted arguments; see `loaded_run`.
        refusals: The tags of the idempotency keys of the requests whose refusal made the attempt
            fail.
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
    refusals: tuple[str, ...] = ()

    def plain(self) -> tuple[object, ...]:
        """Return the fields as a tuple, omitting trailing empty ones from `labels` on."""
        return _trimmed(self)

    def pack(self, changes: Mapping[str, object] = {}) -> bytes:
        """Serialize the entry, overriding the fields named in `changes`.

        This is much cheaper than `_replace`, which visits every field.
        """
        fields: list[object] = list(self)
        for name, value in changes.items():
            fields[_PLACES[name]] = value
        has_later_fields = any(fields[_DETACHED:])
        return pickle.dumps(_trimmed(fields) if has_later_fields else tuple(fields[:_DETACHED]), 5)

    @classmethod
    def unpack(cls, packed: bytes) -> Self:
        """Deserialize the output of `pack`, ignoring fields appended by later releases."""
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
    """A pickled value emitted by a step, or by the method if `step` is empty.

    An empty `payload` means that the step is running again.
    """

    step: str
    payload: bytes = b""

    def pack(self) -> bytes:
        """Serialize the row for storage."""
        return pickle.dumps(tuple(self), 5)


def seed_for(version: int, random_hex: str) -> str:
    """Return a new run's seed, which also encodes its journal version.

    The version prefix keeps release 0.9.0 from parsing the seed as a number, so that release pauses
    a run whose rules it does not know.
    """
    return random_hex if version == Version.FIRST else f"{version}-{random_hex}"


def parse_seed(seed: str) -> tuple[int, str]:
    """Split a seed from `seed_for` into its version and random part."""
    version, _, random_hex = seed.rpartition("-")
    return int(version or Version.FIRST), random_hex


def started_group(sent: str) -> str:
    """Return the group in which an `Entry.sent` message starts a run, or "" if none."""
    recipient, _, _ = sent.rpartition(":")
    group, _, method = recipient.rpartition(".")
    return group if method == "start_run" else ""


def ends_with_retry(packed: Sequence[bytes]) -> bool:
    """Return whether the journal's last entry, ignoring notes, is a retry."""
    kinds = (Entry.unpack(each).kind for each in reversed(packed))
    return next(kind for kind in kinds if kind not in NOTES) == RETRY
