"""The effects that a host must apply after activating a run."""

from dataclasses import dataclass, field

from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.workflows.journal import OutputRow
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.request_rows import ReplyRow
from paxos_ray.machines.actors.schema.step_rows import StepOrder


@dataclass(slots=True)
class Effects:
    """The contents of an activation's commit, and the host's follow-up work.

    Attributes:
        recorded: The attempts whose outcomes were recorded.
        begin: The attempts to start after the commit.
        stop: The attempts to stop.
        saved: The attempts whose checkpoints are in `orders`.
        waits: See `QueuedSteps.take_changes`.
        steps: The number of completed steps in the commit.
        size: The size of the commit, in bytes.
    """

    entries: list[bytes] = field(default_factory=list)
    output: list[bytes] = field(default_factory=list)
    messages: list[Outgoing] = field(default_factory=list)
    replies: list[ReplyRow] = field(default_factory=list)
    recorded: list[Attempt] = field(default_factory=list)
    begin: list[Attempt] = field(default_factory=list)
    stop: list[Attempt] = field(default_factory=list)
    spent_keys: list[tuple[str, str]] = field(default_factory=list)
    orders: list[StepOrder] = field(default_factory=list)
    saved: list[Attempt] = field(default_factory=list)
    waits: dict[str, str] = field(default_factory=dict)
    steps: int = 0
    size: int = 0
    transient_bytes: int = 0  # the part of `size` that is not kept in the journal

    def add_output(self, row: OutputRow) -> None:
        """Add a row to the run's output."""
        packed = row.pack()
        self.output.append(packed)
        self.size += size_of(packed)

    def add_message(self, message: Outgoing) -> None:
        """Add a message sent by the workflow method."""
        self.messages.append(message)
        self.size += size_of(message)
        self.transient_bytes += message.size

    def add_reply(self, request_id: str, reply: bytes) -> None:
        """Add the encoded reply to a request."""
        self.replies.append(ReplyRow(request_id, reply))
        self.size += size_of(reply)
        self.transient_bytes += size_of(reply)

    def order(self, order: StepOrder) -> None:
        """Add an order."""
        self.orders.append(order)
        self.size += size_of(order.payload)
        self.transient_bytes += size_of(order.payload)


def size_of(content: Outgoing | bytes) -> int:
    """Return the number of bytes that a message or row adds to a commit."""
    return ITEM_BYTES + (len(content) if isinstance(content, bytes) else content.size)
