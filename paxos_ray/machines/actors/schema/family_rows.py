"""The arguments and answers that concern parents and children. See `rows` for their form."""

from __future__ import annotations

from typing import Final, NamedTuple

from paxos_ray.machines.operations import Operation
from paxos_ray.machines.values.paged_snapshot import Fields

FOR_PARENT: Final = "actors.for_parent"
IN_PARENTS_PLACE: Final = "actors.in_parents_place"


class Parent(NamedTuple):
    """The run `id` of the actor `key` in a `group`, which starts another. That `is_cleanup` if its
    method had got a cancellation before it asked for the start, or for the step that makes it."""

    group: str
    key: str
    id: str
    is_cleanup: bool


def for_parent(
    parent: Parent | None, operation: Operation, in_its_place: bool = False
) -> Operation:
    """The start of a run, or a message to an actor, as this parent makes it, if there is one."""
    if parent is None:
        return operation
    group, method, arguments = operation
    return (
        group,
        IN_PARENTS_PLACE if in_its_place else FOR_PARENT,
        (tuple(parent), method, arguments),
    )


def without_parent(operation: Operation) -> Operation:
    """The inverse of `for_parent`."""
    group, method, arguments = operation
    if method not in (FOR_PARENT, IN_PARENTS_PLACE):
        return operation
    _, method, arguments = arguments
    return group, method, arguments


class FamilyPage(NamedTuple):
    """The `parent` of a run, or None, and the next of its `children`. Each of these is a pair of a
    group and a plain `RunRecord`. The `total` of its children includes messages that have yet to
    start their runs. `cursor` is for the next page, or None if this is the last."""

    parent: tuple[str, Fields] | None
    children: list[tuple[str, Fields]]
    total: int
    cursor: tuple[str, int] | None
