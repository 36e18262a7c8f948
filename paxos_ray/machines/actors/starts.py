"""Recognises starts and messages among the operations that methods have sent.

Such an operation may have an idempotency key, and one that has waited in an old state may have an
old form, in which the start or the message lies inside envelopes: see `old_forms`.
"""

from __future__ import annotations

from typing import Final, cast

from paxos_ray.machines.actors.calls import Change, Store, enclosed_in, wire_name
from paxos_ray.machines.actors.methods.old_forms import STARTS
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.operations import Operation, unqualified, without_key

_NAMES_IN_JOURNALS: Final = {
    wire_name(Store.retry_run): "retry_if_failed",
    wire_name(Store.delete_run): "delete_if_ended",
}
"""The names that journals have for the changes which only failure handlers send as messages."""


def for_parent(parent: Parent | None, message: Change[int]) -> Change[int]:
    """A message to an actor, such that a run which it starts has this parent, if there is one."""
    if parent is None:
        return message
    group, method, arguments = message
    return cast("Change[int]", (group, method, (*arguments, {"parent": tuple(parent)})))


def unwrapped(operation: Operation) -> Operation:
    """An operation of any object, without its idempotency key and its envelopes."""
    operation = without_key(operation)
    while (inner := enclosed_in(operation)) is not None:
        operation = inner
    return operation


def recipient_of(message: Operation) -> tuple[str, str]:
    """The object or group and the method by which the journal of a run knows a message.

    Open runs have these names in their journals, so they stay the same whichever form the
    operation has."""
    target, method, arguments = unwrapped(message)
    if method == wire_name(Store.deliver):
        _, method, *_ = arguments
    elif method in STARTS:
        method = wire_name(Store.start_run)
    return target, _NAMES_IN_JOURNALS.get(method) or unqualified(method)


def is_start(operation: Operation) -> bool:
    """Whether an operation starts a run."""
    _, method, _ = unwrapped(operation)
    return method in STARTS
