"""A workflow method's reaction to one journal entry. Part of `Execution`.

An entry records both what happened to the run and how the method reacted: which steps it started
and cancelled, and which messages it sent. Storing the two together lets a replay check that the
code still reacts the same way, and tells it which messages were already sent.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from hashlib import blake2b
from typing import Final, NamedTuple

from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.workflows.activation.effects import Effects, size_of
from paxos_ray.durable.workflows.attempts.step_attempts import StepAttempts
from paxos_ray.durable.workflows.journal import OutputRow, Version
from paxos_ray.durable.workflows.steps import Attempt, Step
from paxos_ray.machines.errors import TooLarge

_MAX_SENT_BYTES: Final = 2 * MESSAGE_BYTES  # everything sent must fit in one commit

_MAX_SHOWN_REPLY_BYTES: Final = 4 << 10  # larger replies would soon fill the journal

EntryFields = dict[str, object]
"""Values for the fields of an `Entry`, by name. See `Entry.pack`."""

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
    """Lets a workflow method replace the output of its finished steps. Part of `Execution`.

    The journal records each replacement as a patch. Every release preserves patches and none
    validates them, so a replacement is applied once, and adding one to the code never pauses a run.
    """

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
        with _open_blocks.set((*_open_blocks.get(), steps)):
            yield steps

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


class Answer(NamedTuple):
    """The encoded reply to a request. `error` describes a `RunRequest.fail` exception."""

    request_id: str
    reply: bytes
    error: str = ""

    def for_journal(self) -> tuple[str, bytes, str]:
        """Return the item to store in `Entry.replies`."""
        is_shown = not self.error and len(self.reply) <= _MAX_SHOWN_REPLY_BYTES
        return self.request_id, self.reply if is_shown else b"", self.error


class Sent(NamedTuple):
    """An item to send with the next commit.

    `content` is a message, a pickled value emitted by the method, a reply, or a replacement for
    earlier output. These share one list because their order matters to followers. For `recipient`,
    see `Entry.sent`.
    """

    recipient: str
    content: Outgoing | Replacement | Answer | bytes


class Reaction:
    """Collects what the workflow method does until it next blocks.

    Each list is cleared when its contents are recorded in the `Entry` field of the same name.
    """

    def __init__(self) -> None:
        self.stopped: list[str] = []
        self.sent: list[Sent] = []
        self.patches: list[str] = []
        self.started: list[str] = []
        self.replies: list[tuple[str, bytes, str]] = []
        self.sent_bytes = 0
        """The number of bytes sent since the method received its last entry."""

    def send(
        self, recipient: str, content: Outgoing | Replacement | Answer | bytes, size: int
    ) -> None:
        """Add to `sent`. Raises `TooLarge`."""
        if self.sent_bytes + size > _MAX_SENT_BYTES:
            raise TooLarge(
                "a workflow can send and emit 8 MiB before it waits for a step or a timer"
            )
        self.sent_bytes += size
        self.sent.append(Sent(recipient, content))

    def take_fields(self) -> EntryFields:
        """Return the entry fields that record this reaction and clear it."""
        fields: EntryFields = {}
        if self.stopped:
            fields["stopped"] = take_all(self.stopped)
        if self.sent:
            fields["sent"] = tuple([to for to, _ in take_all(self.sent) if to != REPLACED])
        if self.patches:
            fields["patches"] = take_all(self.patches)
        if self.replies:
            fields["replies"] = take_all(self.replies)
        if self.started:
            fields["started"] = take_all(self.started)
        return fields


def fields_for_began(began: list[Attempt], version: int) -> EntryFields:
    """Return the entry fields that record new attempts in the given journal version."""
    keys = []
    checksums = []
    has_options = False  # most steps have none, and their entries stay short
    for attempt in began:
        step = attempt.step
        keys.append(step.key)
        if step.checksums:
            checksums.append((step.key, step.checksums))
        if attempt.is_detached or step.options.label or step.options.undo:
            has_options = True
    fields: EntryFields = {"began": tuple(keys), "checksums": tuple(checksums)}
    if has_options:
        fields["detached"] = tuple(each.step.key for each in began if each.is_detached)
        if any(labels := tuple(each.step.options.label or "" for each in began)):
            fields["labels"] = labels
        if version >= Version.UNDOS:
            fields["undos"] = tuple(each.step.key for each in began if each.step.options.undo)
    return fields


def take_all[T](items: list[T]) -> tuple[T, ...]:
    """Clear a list and return its items."""
    taken = tuple(items)
    items.clear()
    return taken
