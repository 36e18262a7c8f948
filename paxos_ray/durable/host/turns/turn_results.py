"""The kinds of an actor's turns, and their result types.

A running method modifies neither the store nor the host's records. The driver describes everything
that the method did in an `Outcome`, which the `outcomes` module converts into the rows of one
commit. A cancelled turn is therefore rolled back simply by dropping its outcome and its instance.
These types are never stored or sent directly, so fields can be added freely.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from paxos_ray.durable.collections.table import ItemChanges
from paxos_ray.durable.data.effects import Outgoing, TimerOrder
from paxos_ray.durable.host.turns.packing import Pack
from paxos_ray.durable.states.state_buffers import Buffers
from paxos_ray.durable.workflows.activation.effects import Effects
from paxos_ray.machines.actors.schema.run_rows import UNCHANGED, RunVersion


class TurnKind:
    """The purpose of a turn.

    A turn arrives as a `CALL`, `MESSAGE` or `RUN_MESSAGE`. The first two become starts when the
    host finds that they start a run. The last becomes an `ACTIVATION` when its run consumes it.
    `Turn` methods perform these transitions.
    """

    CALL: Final = "call"
    """Runs a method for a caller, which gets the reply through the turn's `stream`."""

    MESSAGE: Final = "message"
    """Runs a method for a message or a timer in the store. If it fails, it is tried again."""

    RUN_MESSAGE: Final = "run message"
    """A signal, timer, cancellation or resumption for a run.

    Waits in `Actor.run_mail` and then in `ActiveRun.mail`, not in the actor's queue.
    """

    START_BY_CALL: Final = "start by call"
    """A `CALL` to a workflow, once its `journal` holds the store's record of the run.

    Creates the actor and the run, but does not call the method.
    """

    START_BY_MESSAGE: Final = "start by message"
    """A `MESSAGE` for a workflow, at the stage that `START_BY_CALL` describes."""

    ACTIVATION: Final = "activation"
    """A `RUN_MESSAGE` being delivered to its `run`, along with the outcomes of the run's steps.

    If the run is not in memory, the turn replays its `journal` first.
    """

    COPY: Final = "copy"
    """A host-generated turn that copies the `self` of its `run` for live queries.

    Commits nothing. If the run is not in memory, the turn replays its `journal` first.
    """


CALLS: Final = TurnKind.CALL, TurnKind.START_BY_CALL
"""The kinds of turns that have a caller."""

STARTS: Final = TurnKind.START_BY_CALL, TurnKind.START_BY_MESSAGE
"""The kinds of turns that start a run."""


class Cause(NamedTuple):
    """The exception that failed a turn, and the `mark` that identifies its run in logs."""

    error: BaseException | None
    mark: str = ""


class Failure(NamedTuple):
    """A failed run, or a dead message if `run_id` is empty.

    `key` is the actor's encoded key, and `text` is the error as stored.
    """

    key: str
    method: str
    text: str
    run_id: str = ""
    tenant: str = ""
    cause: Cause | None = None


class RunUpdate(NamedTuple):
    """A turn's changes to a run. See `RunRow` for the fields that are sent to the store."""

    state: str
    note: str = ""
    reply: bytes = b""
    wake_ms: int = 0
    entries: Sequence[bytes] = ()
    unread: int = UNCHANGED
    children: Sequence[str] = ()
    effects: Effects = Effects()
    """An activation's steps and output. The default is shared and must not be modified."""
    is_put_off: bool = False
    """Whether the run is unloaded and receives this turn's message after its next replay."""
    version: RunVersion | None = None
    unreadable: Mapping[Any, str] = {}
    """Maps the `Turn` of each signal that the run's code cannot load to the error.

    These signals become dead letters.
    """
    after_commit: Callable[[], None] | None = None


class Outcome(NamedTuple):
    """The result of a turn.

    Attributes:
        reply: The reply for the caller. See `data.protocol`.
        error: The error message if the method failed, in which case it has no effects.
        state: The new state. None if it is unchanged, and empty if the actor is deleted.
        version: The version of `state` and `items`.
        timers: The timers that the method set or cancelled.
        messages: The messages that the method sent.
        items: The changes to the actor's collections.
        is_query: Whether the turn changed nothing and does not need to be committed.
        retry: Whether to retry a failed message. If None, the message is retried until it runs out
            of attempts.
        run: The turn's changes to a run, which apply even if there is an error.
        cause: The underlying exception, if no caller receives it. The host logs it.
        copy: The result of a `COPY` turn.
        constants: The new `Actor.constants`. Without them, any change discards the old ones.
        is_held: Whether to leave this failure unrecorded. A message then stays first in line until
            `Turns.resume_messages` is called. A call frees its actor until `Turns.end` is called
            again.
        buffers: The out-of-band buffers of `state`. The chunks that changed are among the `items`.
        packed: The changes to commit instead of `items`, if some of those bypass the log.
    """

    reply: bytes
    error: str | None = None
    state: bytes | None = None
    version: int = 0
    timers: Sequence[TimerOrder] = ()
    messages: Sequence[Outgoing] = ()
    items: Sequence[ItemChanges] = ()
    is_query: bool = False
    retry: bool | None = None
    run: RunUpdate | None = None
    cause: Cause | None = None
    copy: RunCopy | None = None
    constants: dict[Any, Any] | None = None
    is_held: bool = False
    buffers: Buffers | None = None
    packed: Sequence[ItemChanges | Pack] = ()


class RunCopy(NamedTuple):
    """A copy of a run's `self` between two activations, for live queries.

    Attributes:
        runner: The runner that has the run's code.
        state: The pickled `self`.
        changes: The changes to apply, in order, to the stored collections.
        size: The total size in bytes.
        refusal: If set, the outcome that queries receive instead.
        constants: The copy's `Actor.constants`.
        buffers: The out-of-band buffers of `state`.
    """

    runner: Any = None
    state: bytes = b""
    changes: Sequence[Outcome] = ()
    size: int = 0
    refusal: Outcome | None = None
    constants: dict[Any, Any] | None = None
    buffers: Buffers | None = None


NOT_BEGUN: Final = RunCopy()
"""Stands in for the copy of a run that has nothing to show. Its queries use the stored state."""
