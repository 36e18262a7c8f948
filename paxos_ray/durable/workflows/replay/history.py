"""Summarizes a whole journal for replay.

A retry appends one entry and removes none, so this module is where it takes effect.
"""

from collections import Counter
from collections.abc import Container, Iterable, Mapping
from functools import lru_cache
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from paxos_ray.durable.code.function_origins import Origin, OriginReader, PackedOrigin
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.journal import ERROR, FAILED_ATTEMPT, RESULT, Entry, Version

Origins = tuple[PackedOrigin, ...]

_MAX_UPDATES: Final = 1_000  # maximum records per entry for functions that are still compatible

_readers: WeakKeyDictionary[type, OriginReader] = WeakKeyDictionary()


class FunctionCheck:
    """Compares the step functions in one run of `actor` with the journal (rule "same function").

    A step's key contains only the last part of its function's name. The journal therefore stores
    the function origins of the first step with each name under that name. If a later step's origins
    differ, they are stored under its key.
    """

    def __init__(self, actor: type) -> None:
        self._reader = _readers.get(actor) or _readers.setdefault(actor, OriginReader(actor))
        self._first: dict[str, Origins] = {}  # keyed by step name
        self.recorded: Mapping[str, Origins] = {}
        """See `History.functions`."""
        self.replaced: dict[str, str] = {}
        """An error message for each step whose function differs from the journal, by key."""
        self.unrecorded: list[tuple[str, Origins]] = []
        """The origins not yet recorded in `Entry.functions`."""

    def add_step(self, key: str, name: str, callables: list[Any]) -> None:
        """Check and record the functions that a step calls or passes."""
        origins = self._reader.read(callables)
        if not origins:
            return
        recorded = self.recorded
        if name not in self._first:
            self._first[name] = origins
            if recorded.get(name) != origins:
                self.unrecorded.append((name, origins))
        expected = recorded.get(key) or recorded.get(name, origins)
        if expected != origins and (error := _replacement(name, expected, origins)):
            self.replaced[key] = error
        if recorded.get(key, self._first[name]) != origins:
            is_update = key in recorded and key not in self.replaced
            if not is_update or len(self.unrecorded) < _MAX_UPDATES:
                self.unrecorded.append((key, origins))

    def misfit(self, binding: Container[str]) -> str:
        """Return the error for a step in `binding` whose function changed, or "" if none."""
        return next((error for key, error in self.replaced.items() if key in binding), "")


@lru_cache(maxsize=256)
def _replacement(step: str, recorded: Origins, present: Origins) -> str:
    """Return an error message if one of a step's functions was replaced, or else ""."""
    for new in map(Origin._make, present):
        namesakes = [old for old in map(Origin._make, recorded) if old.name == new.name]
        if namesakes and not any(map(new.succeeds, namesakes)):
            return (
                f"the journal has the step {step} with {namesakes[0]}, but the code has {new}, "
                "whose code differs. Keep the former for this run with context().patched, or pin "
                "a paused run. If you have both moved and changed a function, pass one at its old "
                "place that calls it"
            )
    return ""


class Unfinished(NamedTuple):
    """A step that was running when its host died.

    Attributes:
        deaths: How many times this has happened since the step's last outcome.
        time_ms: When the step last started.
        is_detached: Whether that attempt is detached, and so outlived its host.
    """

    deaths: int
    time_ms: int
    is_detached: bool = False


class History:
    """The replay state derived from a journal's packed entries."""

    def __init__(self, packed: Iterable[bytes]) -> None:
        self.entries: list[Entry] = []
        """All entries except notes and those dropped by retries."""
        self.unfinished: dict[str, Unfinished] = {}
        self.queued: dict[str, Unfinished | None] = {}
        """The steps waiting for a limit. Those that lost an attempt keep their death counts."""
        self.with_output: set[str] = set()
        """The steps whose last attempt emitted output."""
        self.with_checkpoint: set[str] = set()
        self.ever_detached: set[str] = set()
        """The steps that have had a detached attempt."""
        self.sent: Counter[str] = Counter()
        self.patches: set[str] = set()
        self.last_patches: tuple[str, ...] = ()
        """The patches from the last time that the method ran, unless it also started any work."""
        self.known: set[str] = set()
        """The steps that have started, unless a retry rewound past their start."""
        self.attempts: Counter[str] = Counter()
        """The number of times each step has started."""
        self.taken_back: Counter[str] = Counter()
        """The `attempts` that never ran, because of a limit or a handover."""
        self.late: dict[str, Entry] = {}
        """Step results that the method has not received."""
        self.redone: Counter[str] = Counter()
        """The number of times a retry dropped each step's result or gave it new keys."""
        self.resumed: list[str] = []
        """The steps that had started but had no outcome after the last retry from a step."""
        self.dropped_starts: dict[str, None] = {}
        """The run starts, in `Entry.sent` format, that the method resends after that retry."""
        self.undone_starts: set[str] = set()
        """The `dropped_starts` of all retries with new keys. These starts get new IDs."""
        self.contents: dict[str, bytes] = {}
        """See `Entry.contents`."""
        self.changing = b""
        """The concatenation of all entries' `contents` under the `CHANGING` key."""
        self.functions: dict[str, Origins] = {}
        """See `Entry.functions`."""
        self.callees: dict[str, list[list[str]]] = {}
        """The `Entry.callees` of each step that has no result."""
        self.dropped_callees: list[list[str]] = []
        """The `Entry.callees` of the steps that have a result."""
        self.refusals: dict[str, set[str]] = {}
        """The `Entry.refusals` of each step, including the ones in entries that a retry dropped."""
        self.host: journal.PackedProcess | None = None
        """The last host recorded in an entry."""
        self._void: dict[str, int] = {}  # each step's last attempt whose result must be ignored
        self._last_errors: set[str] = set()  # failed steps with no new activity after them
        self._after_loss: set[str] = set()  # steps whose last attempt followed a lost one
        self._noted: dict[tuple[str, int], str] = {}  # each attempt's last `STARTED` or `LEFT`
        self._version: int = Version.FIRST
        for entry in map(Entry.unpack, packed):
            if entry.kind in journal.NOTES:
                self._add_note(entry)
            else:
                self._add(entry)

    @property
    def ends_with_error(self) -> bool:
        """Whether a retry would drop the error of a step."""
        return bool(self._last_errors)

    def binding_keys(self) -> set[str]:
        """Return the keys whose meaning new code must preserve.

        These identify the steps that have an outcome or are in progress, and the messages that were
        sent.
        """
        keys = {entry.name for entry in self.entries if entry.kind in (RESULT, ERROR)}
        keys.update(self.late, self.unfinished)
        keys.update(f"{to}:{n + 1}" for to, count in self.sent.items() for n in range(count))
        return keys

    def blamed_attempts(self) -> list[tuple[str, int]]:
        """Return `(step, number)` for each last attempt that counts a death if its host exits.

        A `LEFT` note cancels that death.
        """
        blamed = []
        for key, unfinished in self.unfinished.items():
            attempt = key, self.attempts[key]
            note = self._noted.get(attempt)
            needs_note = key in self._after_loss and self._version >= Version.NOTED_STARTS
            counts = note == journal.STARTED or (note is None and not needs_note)
            if counts and not unfinished.is_detached:
                blamed.append(attempt)
        return blamed

    def _add_note(self, note: Entry) -> None:
        key = note.name
        if note.kind == journal.LATE and not note.error:
            # Keep the first result, since a replay may have used it before the next arrived.
            if note.number > self._void.get(key, 0) and key not in self.late:
                self.late[key] = Entry(RESULT, key, note.payload, note.version, number=note.number)
        elif key in self.unfinished and note.number == self.attempts[key]:
            deaths, time_ms, is_detached = self.unfinished[key]
            if note.kind == journal.STARTED:
                self.unfinished[key] = Unfinished(deaths + 1, time_ms, is_detached)
                self._noted[key, note.number] = note.kind
            elif note.kind == journal.LEFT:
                self.unfinished[key] = Unfinished(deaths - 1, time_ms, is_detached)
                self._noted[key, note.number] = note.kind

    def _add(self, entry: Entry) -> None:
        if entry.kind in (RESULT, ERROR, FAILED_ATTEMPT):
            self.unfinished.pop(entry.name, None)
        if entry.refusals:
            self.refusals.setdefault(entry.name, set()).update(entry.refusals)
        for key, *callee in entry.callees:
            self.callees.setdefault(key, []).append(callee)
        if entry.kind == RESULT:
            self.dropped_callees += self.callees.pop(entry.name, ())
        if entry.kind == RESULT and entry.number:
            late = self.late.pop(entry.name)
            entry = entry._replace(payload=late.payload, version=late.version)
        elif entry.kind == ERROR:
            self._last_errors.add(entry.name)
        elif entry.kind == journal.PUT_BACK:
            put_back = self.unfinished.pop(entry.name)
            self.taken_back[entry.name] += 1
            self.queued[entry.name] = put_back if entry.name in self._after_loss else None
        elif entry.kind == journal.HANDOVER:
            self.taken_back.update(key for key in entry.stopped if key in self.unfinished)
            for key in entry.stopped:
                self.contents.pop(key, None)
        elif entry.kind == journal.OUTPUT:
            self.with_output.add(entry.name)
        elif entry.kind == journal.CHECKPOINT:
            self.with_checkpoint.add(entry.name)
        elif entry.kind == journal.START:
            self._version, _ = journal.parse_seed(entry.name)
        elif entry.kind == journal.RETRY:
            self._go_back(entry.name)
            self._drop_last_errors()
            if entry.name:
                self._note_resumed(has_new_keys=entry.is_restart)
            self._drop_contents()
        if entry.functions:
            self.functions.update(entry.functions)
        for key, contents in entry.contents:
            if key == journal.CHANGING:
                self.changing += contents
            else:
                self.contents[key] = contents
        # Once the method has continued past an error, a retry must not drop that error.
        has_sent_message = any(entry.sent)  # output does not count, as `EMITTED` is empty
        has_ended_wait = entry.since_ms != 0
        has_begun_new_step = not self.known.issuperset(entry.began)
        if has_sent_message or has_ended_wait or has_begun_new_step:
            self._last_errors.clear()
        for key in entry.began:
            self._begin(key, entry.time_ms)
        for key in entry.detached:
            self.ever_detached.add(key)
            self.unfinished[key] = self.unfinished[key]._replace(is_detached=True)
        for key in entry.stopped:
            self.unfinished.pop(key, None)
            self.queued.pop(key, None)
        if entry.sent:
            self.sent.update(entry.sent)
        self.patches.update(entry.patches)
        if entry.sent or entry.began:
            self.last_patches = ()
        elif entry.kind in journal.FOR_THE_METHOD and not entry.is_batched:
            self.last_patches = entry.patches
        self.host = entry.process or self.host
        self.entries.append(entry)

    def _begin(self, key: str, time_ms: int) -> None:
        """Count a new attempt, and the host deaths attributed to its step.

        An attempt may only be waiting for a thread. Recording when it really starts would cost
        every step a commit, so that is done only after a loss, and only from version 2 on.
        """
        earlier = self.unfinished.get(key) or self.queued.pop(key, None)
        deaths = 1
        self._after_loss.discard(key)
        if earlier is not None:
            self._after_loss.add(key)
            deaths = earlier.deaths if self._version >= Version.NOTED_STARTS else earlier.deaths + 1
        self.unfinished[key] = Unfinished(deaths, time_ms)
        self.attempts[key] += 1
        self.known.add(key)
        self.with_output.discard(key)

    def _drop_last_errors(self) -> None:
        """Drop trailing errors and failed attempts.

        Each step without an outcome gets a fresh set of attempts if the code still calls it.
        """

        def is_dropped(entry: Entry) -> bool:
            is_last_error = entry.kind == ERROR and entry.name in self._last_errors
            return is_last_error or entry.kind == FAILED_ATTEMPT

        self.entries = [entry for entry in self.entries if not is_dropped(entry)]
        self.unfinished = {}
        self.queued = {}
        self._last_errors = set()

    def _drop_contents(self) -> None:
        """Drop the digests of retried work, since fixed code may pass different content."""
        kept = self.binding_keys()
        self.contents = {key: each for key, each in self.contents.items() if key in kept}

    def _go_back(self, key: str) -> None:
        """Drop the entry that ended the given step, and everything after it.

        Concurrent steps keep their results, and signals are redelivered to the method.
        """
        ends = (index for index, entry in enumerate(self.entries) if key in _ended_by(entry))
        if not key or (index := next(ends, None)) is None:
            return
        dropped = self.entries[index:]
        del self.entries[index:]
        self.known = {each for entry in self.entries for each in entry.began}
        self.sent = Counter(recipient for entry in self.entries for recipient in entry.sent)
        self._last_errors = set()
        for entry in dropped:
            self.dropped_starts |= dict.fromkeys(filter(journal.started_group, entry.sent))
            if entry.kind == journal.SIGNAL:
                self.entries.append(Entry(entry.kind, entry.name, entry.payload, is_batched=True))
            elif entry.kind == RESULT:
                number = self.attempts[entry.name]
                result = Entry(RESULT, entry.name, entry.payload, entry.version, number=number)
                self.late[entry.name] = result
        for repeated in (key, *self.attempts.keys() - self.known):
            self._void[repeated] = self.attempts[repeated]
            if self.late.pop(repeated, None) is not None:
                self._redo(repeated)

    def _note_resumed(self, has_new_keys: bool) -> None:
        """Record what a retry from a step repeats. With new keys, all of it counts as undone."""
        ended = {key for entry in self.entries for key in _ended_by(entry)}
        self.resumed = [key for key in self.attempts if key not in ended and key not in self.late]
        self.dropped_starts = {each: None for each in self.dropped_starts if not self.sent[each]}
        if has_new_keys:
            for key in self.resumed:
                self._redo(key)
            self.undone_starts.update(self.dropped_starts)
            self.dropped_starts = {}

    def _redo(self, key: str) -> None:
        """Make a step start over with new idempotency keys and no checkpoint."""
        self.redone[key] += 1
        self.with_checkpoint.discard(key)
        if key in self.ever_detached:  # the store no longer knows whether it had output
            self.with_output.add(key)


def _ended_by(entry: Entry) -> tuple[str, ...]:
    """Return the step whose outcome an entry delivers, and the steps that it cancels."""
    if entry.kind in (RESULT, ERROR):
        return entry.name, *entry.stopped
    return () if entry.kind == journal.HANDOVER else entry.stopped
