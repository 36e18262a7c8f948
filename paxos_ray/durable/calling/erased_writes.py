"""Decides which writes a step or method may still send after its actor was erased.

The step must store no more data. But its locks, permits and queue items belong to its host's
session, which outlives the step, so other work would wait forever if it could not return them.
"""

from typing import Final

from paxos_ray.machines.actors.calls import Store, wire_name
from paxos_ray.machines.actors.schema.signal_rows import signalled_run
from paxos_ray.machines.actors.starts import is_start, unwrapped
from paxos_ray.machines.operations import REGISTRY, Operation, kind_in_name
from paxos_ray.machines.standard.declarations import declaration_of

_STORING_ACTOR_METHODS: Final = (
    wire_name(Store.post),
    wire_name(Store.deliver),
    wire_name(Store.keep_value),
    wire_name(Store.ask_run),
)


def without_data(operation: Operation) -> Operation | None:
    """Return what an erased actor's step sends in place of `operation`, or None to reject it."""
    plain = unwrapped(operation)
    name, method, arguments = plain
    match method, arguments:
        case "queue.retry", (delivery, delay_ms, priority, _reason):  # the reason quotes an error
            return name, method, (delivery, delay_ms, priority, None)
        case "queue.retry", _:
            return operation
        case "queue.bury", (delivery, *_):
            return name, method, (delivery, None)
        case "queue.answer", (delivery, _):  # its `with` block will no longer return the item
            return name, "queue.release", (delivery,)
    kind = kind_in_name(method)
    if name == REGISTRY:
        is_allowed = method == "create"
    elif kind == "actors":
        is_signal = signalled_run(plain) is not None
        is_allowed = not (is_signal or is_start(plain) or method in _STORING_ACTOR_METHODS)
    else:
        is_allowed = declaration_of(method).role.is_cleanup
    return operation if is_allowed else None
