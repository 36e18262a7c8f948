"""Recognizes starts and messages among the operations that methods send.

Such an operation may have an idempotency key. One that was waiting in an old state may also use an
old form, which wraps the start or message in envelopes (see `old_forms`).
"""

from typing import Final, cast

from paxos_ray.machines.actors.calls import Change, Store, enclosed_in, wire_name
from paxos_ray.machines.actors.methods.old_forms import STARTS
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.operations import Operation, unqualified, without_key

_NAMES_IN_JOURNALS: Final = {
    wire_name(Store.retry_run): "retry_if_failed",
    wire_name(Store.delete_run): "delete_if_ended",
}
"""The journal names of the changes that only failure handlers send as messages."""


def for_parent(parent: Parent | None, message: Change[int]) -> Change[int]:
    """Attach an optional parent to an actor message, for any run that it starts."""
    if parent is None:
        return message
    group, method, arguments = message
    return cast("Change[int]", (group, method, (*arguments, {"parent": tuple(parent)})))


def unwrapped(operation: Operation) -> Operation:
    """Strip the idempotency key and envelopes from any object's operation."""
    operation = without_key(operation)
    while (inner := enclosed_in(operation)) is not None:
        operation = inner
    return operation


def recipient_of(message: Operation) -> tuple[str, str]:
    """Return the target and method name that identify a message in a run's journal.

    The target is an object or group. Open runs have these names in their journals, so they must not
    depend on the operation's form.
    """
    target, method, arguments = unwrapped(message)
    if method == wire_name(Store.deliver):
        _, method, *_ = arguments
    elif method in STARTS:
        method = wire_name(Store.start_run)
    return target, _NAMES_IN_JOURNALS.get(method) or unqualified(method)


def is_start(operation: Operation) -> bool:
    """Return whether an operation starts a run."""
    _, method, _ = unwrapped(operation)
    return method in STARTS
