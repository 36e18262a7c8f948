"""The entries of a run's journal, and its output. Both are stored as pickles of plain tuples."""

from __future__ import annotations

import pickle
from collections import Counter
from collections.abc import Iterable
from typing import Final, NamedTuple, Self

MAX_JOURNAL_BYTES: Final = 256 << 20
"""The limit for the journal and the output of a run together."""

VERSION: Final = 2
"""That of new journals. Whatever changes the digest of a step, or the order in which a method sees
things, needs another version: a run keeps the rules with which it began."""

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
NEXT_ATTEMPT: Final = "next attempt"  # the pause before it has ended
OUTPUT: Final = "output"  # this attempt at a step has emitted something
RESUME: Final = "resume"  # a replay has ended, and steps begin again
HANDOVER: Final = "handover"  # the host has left without beginning the `stopped` steps
RETRY: Final = "retry"  # the run had failed

EMITTED: Final = ""
"""Among the recipients in `Entry.sent`, for the method's own output."""


class Entry(NamedTuple):
    """Something has happened to a run at `time_ms` of the wall clock.

    - `name`: the key of a step, or the name of a signal.
    - `payload`: the pickle of a value or an exception, by this `version` of the code. `error` is
      the traceback.
    - `due_ms`: the time of a timer, or of the next attempt.
    - `since_ms`: since when the method had waited for this timer or signal.
    - `began`, `stopped`: the keys of the steps that were begun and cancelled in response.
    - `sent`, `patches`: likewise, the recipient and a digest of each message, and the new names of
      `patched`.
    - `kept_keys`: the idempotency keys of a step whose only attempt has failed, each with its
      object. A retry of the run needs them.
    - `is_restart`: the attempt was ended by `Run.restart_step`.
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

    def pack(self) -> bytes:
        """As it is stored."""
        return pickle.dumps(tuple(self), 5)

    @classmethod
    def unpack(cls, packed: bytes) -> Self:
        """The inverse of `pack`. It ignores the fields that later releases append."""
        return cls(*pickle.loads(packed)[: len(cls._fields)])


class OutputRow(NamedTuple):
    """A pickled value that a step has emitted, or the method if `step` is empty. Without a
    `payload`, it says that the step runs again."""

    step: str
    payload: bytes = b""

    def pack(self) -> bytes:
        """As it is stored."""
        return pickle.dumps(tuple(self), 5)


class Unfinished(NamedTuple):
    """A step has `begun` this often since its last outcome, the last time at `time_ms`."""

    begun: int
    time_ms: int


class History:
    """What a replay needs to know of a whole journal."""

    def __init__(self, packed: Iterable[bytes]) -> None:
        self.entries: list[Entry] = []
        """All but the errors that a retry has dropped."""
        self.unfinished: dict[str, Unfinished] = {}
        self.with_output: set[str] = set()
        """The steps whose last attempt has emitted something."""
        self.sent: Counter[str] = Counter()
        self.patches: set[str] = set()
        self.known: set[str] = set()
        """All steps that have begun."""
        self._last_errors: set[str] = set()  # the steps after whose failure nothing new was done
        for entry in map(Entry.unpack, packed):
            self._add(entry)

    def _add(self, entry: Entry) -> None:
        if entry.kind in (RESULT, ERROR, FAILED_ATTEMPT):
            self.unfinished.pop(entry.name, None)
        if entry.kind == ERROR:
            self._last_errors.add(entry.name)
        elif entry.kind == OUTPUT:
            self.with_output.add(entry.name)
        elif entry.kind == RETRY:
            self._drop_last_errors()
        # Once the method has gone on after an error, a retry must not drop that error.
        has_sent_message = any(entry.sent)  # output does not count, as `EMITTED` is empty
        has_ended_wait = entry.since_ms != 0
        has_begun_new_step = not self.known.issuperset(entry.began)
        if has_sent_message or has_ended_wait or has_begun_new_step:
            self._last_errors.clear()
        for key in entry.began:
            earlier = self.unfinished.get(key)
            begun = 1 if earlier is None else earlier.begun + 1
            self.unfinished[key] = Unfinished(begun, entry.time_ms)
            self.known.add(key)
            self.with_output.discard(key)
        for key in entry.stopped:
            self.unfinished.pop(key, None)
        if entry.sent:
            self.sent.update(entry.sent)
        self.patches.update(entry.patches)
        self.entries.append(entry)

    def _drop_last_errors(self) -> None:
        """All steps without an outcome get their attempts anew, if the code still asks for them."""

        def is_dropped(entry: Entry) -> bool:
            is_last_error = entry.kind == ERROR and entry.name in self._last_errors
            return is_last_error or entry.kind == FAILED_ATTEMPT

        self.entries = [entry for entry in self.entries if not is_dropped(entry)]
        self.unfinished = {}
        self._last_errors = set()


def seed_for(version: int, random_hex: str) -> str:
    """The seed of a new run, which also states the version of its journal. A host of release 0.9.0
    cannot read it as a number, so it pauses a run whose rules it does not know."""
    return random_hex if version == 1 else f"{version}-{random_hex}"


def parse_seed(seed: str) -> tuple[int, str]:
    """The inverse of `seed_for`."""
    version, _, random_hex = seed.rpartition("-")
    return int(version or 1), random_hex


def name_in(key: str) -> str:
    """The name of the step with this key, which also has its digest and its occurrence."""
    name, _, _ = key.rsplit(":", 2)
    return name
