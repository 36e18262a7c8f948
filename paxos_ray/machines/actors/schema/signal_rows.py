"""The rows of `runs.signal_keys`, and how a signal is recognised."""

from __future__ import annotations

from typing import NamedTuple

from paxos_ray.machines.actors.schema.run_rows import SIGNAL_RUN, RunKey
from paxos_ray.machines.operations import Operation


class SignalKey(NamedTuple):
    """The `digest` of a signal's name and value, the `stamp` of its entry, and the tag of the next
    key that its run has got, if any."""

    digest: bytes
    stamp: int
    next_tag: str = ""


class KeyList(NamedTuple):
    """The number of a run's `SignalKey`s, and the tags at the two ends of their linked list."""

    length: int
    oldest: str
    newest: str


def signalled_run(operation: Operation) -> RunKey | None:
    """The run to which an operation sends a signal, if it does. The operation may be malformed."""
    match operation:
        case group, "actors.keep_value", (*_, "actors.notify_run" as method, tuple(arguments)):
            return signalled_run((group, method, arguments))
        case _, "actors.notify_run", (str(key), str(id), order, *_) if order == SIGNAL_RUN:
            return key, id
    return None
