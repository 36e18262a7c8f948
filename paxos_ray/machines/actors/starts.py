"""The start of a run as one value, and the operation that stands for it.

Each option of a start came with another feature level, and is an envelope around the operation of
the levels before it. A start has only the envelopes that it needs, so an island of an earlier level
takes those that it can serve. Outside the store, only this module puts them on and takes them off.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from paxos_ray.machines.actors.calls import Change, Store, change_of, enclosed_in, wire_name
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.schema.run_rows import STARTS
from paxos_ray.machines.operations import Operation, unqualified, without_key
from paxos_ray.machines.values.paged_snapshot import Fields

_NAMES_IN_JOURNALS: Final = {
    wire_name(Store.retry_run): "retry_if_failed",
    wire_name(Store.delete_run): "delete_if_ended",
}
"""Only failure handlers send these changes as messages."""


class Start(NamedTuple):
    """The start of the run `id` of the actor with the encoded `key` in a `group`."""

    group: str
    key: str
    id: str
    method: str
    payload: bytes
    digest: bytes = b""
    """The digest of the call, if the caller has chosen the id."""
    holder: str = ""
    """The run or step that retains the new run, if any."""
    parent: Parent | None = None
    in_parents_place: bool = False
    attributes: Fields | None = None
    """The plain `GivenAttributes`, if any were given."""
    large_value: tuple[str, Any] | None = None
    """The digest and the reference of the arguments, if the payload is only their placeholder."""

    def change(self, is_committed: bool) -> Change[int]:
        """The operation for this start. It `is_committed` if it is the message of a method."""
        group = self.group
        run = self.key, self.id
        call = *run, self.method, self.payload, self.digest, is_committed
        if self.holder:
            change = change_of(group, Store.start_child, *call, self.holder)
        else:
            change = change_of(group, Store.start_run, *call)
        if self.parent is not None:
            envelope = Store.in_parents_place if self.in_parents_place else Store.for_parent
            change = change_of(group, envelope, tuple(self.parent), *change[1:])
        if self.attributes is not None:
            change = change_of(group, Store.with_attributes, self.attributes, *run, *change[1:])
        if self.large_value is not None:
            change = change_of(group, Store.keep_value, *run, *self.large_value, *change[1:])
        return change


def for_parent(parent: Parent | None, message: Change[int]) -> Change[int]:
    """A message to an actor, such that a run which it starts has this parent, if there is one."""
    if parent is None:
        return message
    group, method, arguments = message
    return change_of(group, Store.for_parent, tuple(parent), method, arguments)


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
    """Whether an operation is that of a `Start`."""
    _, method, _ = unwrapped(operation)
    return method in STARTS
