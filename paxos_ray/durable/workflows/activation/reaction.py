"""A workflow method's reaction to one journal entry. Part of `Execution`.

An entry records both what happened to the run and how the method reacted: which steps it started
and cancelled, and which messages it sent. Storing the two together lets a replay check that the
code still reacts the same way, and tells it which messages were already sent.
"""

from typing import Final, NamedTuple

from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.workflows.activation.drafts import REPLACED, Replacement
from paxos_ray.durable.workflows.journal import Version
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.errors import TooLarge

_MAX_SENT_BYTES: Final = 2 * MESSAGE_BYTES  # everything sent must fit in one commit

_MAX_SHOWN_REPLY_BYTES: Final = 4 << 10  # larger replies would soon fill the journal

EntryFields = dict[str, object]
"""Values for the fields of an `Entry`, by name. See `Entry.pack`."""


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
