"""Rows for `runs.journals` and `turns.mail`, and signal detection."""

from typing import NamedTuple

from paxos_ray.machines.actors.schema.retention_rows import tag_of_run
from paxos_ray.machines.actors.schema.run_rows import SIGNAL_RUN, RunKey
from paxos_ray.machines.errors import TooManyMessages
from paxos_ray.machines.operations import Operation


class SignalKey(NamedTuple):
    """A node in a run's linked list of signal keys.

    Attributes:
        digest: The digest of the signal's name and value.
        stamp: The stamp of its log entry.
        next_tag: The tag of the next key that the run received, if any.
    """

    digest: bytes
    stamp: int
    next_tag: str = ""


class KeyList(NamedTuple):
    """The number of a run's `SignalKey`s, and the tags at the two ends of their linked list."""

    length: int
    oldest: str
    newest: str


class SignalBacklog(NamedTuple):
    """The count and total size of a run's waiting signals, starting at `first_message`.

    `was_flooded` is as of the row's last change.
    """

    first_message: int
    signals: int = 0
    size: int = 0
    was_flooded: bool = False


def flooded_name(group: str, run: RunKey) -> str:
    """Return a flooded run's key in `IslandServices.full`. No object can have this name."""
    return f"{group}\0{tag_of_run(*run)}"


def too_many_signals(run: RunKey) -> TooManyMessages:
    """Return the error for a signal to a flooded run."""
    _, run_id = run
    return TooManyMessages(
        f"the signal was not sent: the run {run_id!r} is queued or paused and has too many unread "
        "signals. Send it again once the run is running"
    )


def signalled_run(operation: Operation) -> RunKey | None:
    """Return the run that a possibly malformed operation signals, if any."""
    match operation:
        case group, "actors.keep_value", (*_, "actors.notify_run" as method, tuple(arguments)):
            return signalled_run((group, method, arguments))
        case _, "actors.notify_run", (str(key), str(id), order, *_) if order == SIGNAL_RUN:
            return key, id
    return None
