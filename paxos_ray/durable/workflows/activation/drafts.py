"""Lets a workflow method replace the output of its finished steps.

The journal records each replacement as a patch. Every release preserves patches and none validates
them, so a replacement is applied once, and adding one to the code never pauses a run.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from hashlib import blake2b
from typing import Final, NamedTuple

from paxos_ray.durable.workflows.activation.effects import Effects, size_of
from paxos_ray.durable.workflows.attempts.step_attempts import StepAttempts
from paxos_ray.durable.workflows.journal import OutputRow
from paxos_ray.durable.workflows.steps import Step

REPLACED: Final = "replaced"
"""The recipient of a `Replacement`. It is left out of `Entry.sent`."""

_PREFIX: Final = "paxos_ray.draft "

_open_blocks: ContextVar[tuple[list[Step], ...]] = ContextVar("paxos_ray drafts", default=())


class Replacement(NamedTuple):
    """Pickled values that replace the output of one step attempt.

    `key` is the step's key or, if `is_for_method` is set, the number of a draft that has no steps.
    """

    key: str
    attempt: int
    payloads: tuple[bytes, ...]
    is_for_method: bool = False

    @property
    def size(self) -> int:
        """The number of bytes that the values add to a commit."""
        return sum(map(size_of, self.payloads))

    @property
    def digest(self) -> str:
        """A digest of the values, or an empty string if there are none."""
        return blake2b(b"".join(self.payloads), digest_size=8).hexdigest() if self.payloads else ""


class _Note(NamedTuple):
    """The latest replacement for a key. `number` increases with each note in a run."""

    number: int
    attempt: int
    digest: str


class Drafts:
    """A run's drafts, restored from the patches in its journal. Part of `Execution`."""

    def __init__(self, patches: Iterable[str], attempts: StepAttempts) -> None:
        self._attempts = attempts
        self._notes: dict[str, _Note] = {}
        self._last_number = 0
        self.opened = 0
        """The number of drafts so far."""
        for number, attempt, digest, key in sorted(_parsed(patches)):
            self._notes[key] = _Note(number, attempt, digest)
            self._last_number = number

    @contextmanager
    def collecting(self) -> Iterator[list[Step]]:
        """Yield a list that collects the steps called within the block."""
        self.opened += 1
        steps: list[Step] = []
        token = _open_blocks.set((*_open_blocks.get(), steps))
        try:
            yield steps
        finally:
            _open_blocks.reset(token)

    def add_step(self, step: Step) -> None:
        """Register a step call. If a retry repeats it, its replaced output is also reset."""
        for steps in _open_blocks.get():
            steps.append(step)
        if (note := self._note_of(step.key, step.begun)) is not None:
            self._attempts.note_output(step.key, bool(note.digest))

    def has_own_output(self, step: Step) -> bool:
        """Return whether followers hold output that the step itself emitted."""
        is_replaced = self._note_of(step.key, step.begun) is not None
        return not is_replaced and self._attempts.has_output(step.key)

    def is_needed(self, replacement: Replacement) -> bool:
        """Return whether a replacement would change what followers see."""
        if (note := self._note_of(replacement.key, replacement.attempt)) is not None:
            return note.digest != replacement.digest
        return bool(replacement.payloads) or self._attempts.has_output(replacement.key)

    def apply(self, replacement: Replacement, effects: Effects) -> list[str]:
        """Add a replacement to the output and return the patches that record it."""
        if not self.is_needed(replacement):
            return []
        key, attempt, payloads, is_for_method = replacement
        if self._attempts.has_output(key):
            effects.add_output(OutputRow(key))
        for payload in payloads:
            effects.add_output(OutputRow("" if is_for_method else key, payload))
        if not is_for_method:
            self._attempts.note_output(key, bool(payloads))
        self._last_number += 1
        note = self._notes[key] = _Note(self._last_number, attempt, replacement.digest)
        return [f"{_PREFIX}{note.number} {attempt} {note.digest} {key}"]

    def _note_of(self, key: str, attempt: int) -> _Note | None:
        note = self._notes.get(key)
        return note if note is not None and note.attempt == attempt else None


def _parsed(patches: Iterable[str]) -> Iterator[tuple[int, int, str, str]]:
    for patch in patches:
        if patch.startswith(_PREFIX):
            number, attempt, digest, key = patch.removeprefix(_PREFIX).split(" ", 3)
            yield int(number), int(attempt), digest, key
