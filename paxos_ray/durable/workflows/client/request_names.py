"""Encodes a request in the name of a signal, and derives its idempotency key.

Every release keeps a signal's name and value intact, in messages, in journals, through a retry and
through `continue_as_new`. A host that predates requests therefore sees a signal that no workflow
receives, and leaves it unread for its successor. Requests also never reach `receive`.
"""

import re
from collections.abc import Collection
from typing import Final

from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.handles.idempotency import IdempotencyKey
from paxos_ray.machines.actors.schema.retention_rows import tag_of
from paxos_ray.machines.actors.schema.run_rows import topic

REQUEST_MARK: Final = "\x00request\x00"
"""The prefix of a request's signal name, followed by the request name, a NUL and the ID."""

_AWAITED: Final = re.compile(r"""the ((?:signal|request) (['"])(?:(?!\2)[^\\]|\\.)*\2)(?:, |$)""")
_OPEN_STEP: Final = re.compile(r"the next attempt at |waits? for the limit ")


def queue_name(name: str) -> str:
    """Return the name under which an `Inbox` queues all requests called `name`."""
    return f"{REQUEST_MARK}{name}\0"


def signal_name(name: str, request_id: str) -> str:
    """Return the name of the signal that carries a request."""
    return queue_name(name) + request_id


def request_key(
    run: RunName, key: IdempotencyKey, refusals: Collection[str] = ()
) -> IdempotencyKey:
    """Scope a request's key to its run.

    `refusals` holds the tags of scoped keys that must not be used again; see `Step.refusals`.
    """
    scope = topic(run.key, f"{len(run.id)}?{run.id}")  # a signal's key has a colon instead
    scoped = key.within(scope)
    repeats = 0
    while refusals and tag_of(scoped.key) in refusals:
        repeats += 1
        scoped = key.within(f"{scope}{repeats} ")
    return scoped


def request_id_in(signal: str) -> str:
    """Return the request ID in a signal name, or "" for an ordinary signal."""
    _, _, request_id = signal.rpartition("\0")
    return request_id if signal.startswith(REQUEST_MARK) else ""


def user_name(signal: str) -> str:
    """Extract the user-chosen name from any signal or queue name."""
    if not signal.startswith(REQUEST_MARK):
        return signal
    name, _, _ = signal.removeprefix(REQUEST_MARK).rpartition("\0")
    return name


def describe_signal(signal: str) -> str:
    """Describe a signal or request for use in a message, as in `request 'add'`."""
    kind = "request" if signal.startswith(REQUEST_MARK) else "signal"
    return f"{kind} {user_name(signal)!r}"


def only_signals_in(waits_for: str) -> str:
    """Return the signals and requests that a run waits for, or "" if it waits for anything else.

    Every release stores a run's waits only as the text from `Execution.waits_for`.
    """
    signals = [match[1] for match in _AWAITED.finditer(waits_for)]
    return "" if _AWAITED.sub("", waits_for) else " or ".join(signals)


def has_steps_in(waits_for: str) -> bool:
    """Return whether a waiting run has a step that awaits its next attempt or its limit."""
    return _OPEN_STEP.search(_AWAITED.sub("", waits_for).partition(";")[0]) is not None
