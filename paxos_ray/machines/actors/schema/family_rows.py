"""The rows and answers that concern parents and children. See `rows` for their form."""

from __future__ import annotations

from typing import Final, NamedTuple

from paxos_ray.machines.values.argument_kinds import ArgumentKind, rows_of
from paxos_ray.machines.values.paged_snapshot import Fields

MAX_ANCESTORS: Final = 100
"""The most ancestors of a run that the store looks at. It is part of `Feature.SHARED_PLACES`."""

ParentId = tuple[str, int]
"""The id of a group, and the number of one of its runs. Unlike names, these are never reused."""


class Link(NamedTuple):
    """The parent of a run, by its names and by its `ParentId`. The `place`s give the order in which
    the children of a group have arrived. A delayed message has the id of its timer, else 0."""

    group: str
    key: str
    id: str
    group_id: str
    number: int
    is_cleanup: bool
    timer_id: int
    place: int = 0

    @property
    def parent_id(self) -> ParentId:
        """The `ParentId` of the parent."""
        return self.group_id, self.number


class Order(NamedTuple):
    """The children of a run are to be cancelled."""

    force: bool
    has_effect: bool

    def concerns(self, link: Link) -> bool:
        """Whether the order applies to this child now."""
        return self.has_effect and (self.force or not link.is_cleanup)


class Retries(NamedTuple):
    """A run has had `made` retries. If it has failed, its parent retries it once that has
    had `due` retries itself. Its handler does not retry it if it `is_cancelled`, which means that
    a cancellation has found it failed."""

    made: int = 0
    due: int = 1
    is_cancelled: bool = False

    @property
    def is_due_at_once(self) -> bool:
        """Whether the next attempt at its parent's step is to retry the run."""
        return self.due == 0


class Sweep(NamedTuple):
    """The children up to the place `last` are to be cancelled, and those up to `done` have been."""

    done: int
    last: int


class PlaceOwner(NamedTuple):
    """A run. Its `number` tells it from a later one with the same names."""

    key: str
    id: str
    number: int


class Parent(NamedTuple):
    """The run `id` of the actor `key` in a `group`, which starts another. That `is_cleanup` if its
    method had got a cancellation before it asked for the start, or for the step that makes it; or
    if that step is an undo."""

    group: str
    key: str
    id: str
    is_cleanup: bool


_PARENTS = rows_of(Parent)
PARENT: Final = ArgumentKind("a run", lambda value: _PARENTS.fits([value]))


class FamilyPage(NamedTuple):
    """The `parent` of a run, or None, and the next of its `children`. Each of these is a pair of a
    group and a plain `RunRecord`. The `total` of its children includes messages that have yet to
    start their runs. `cursor` is for the next page, or None if this is the last."""

    parent: tuple[str, Fields] | None
    children: list[tuple[str, Fields]]
    total: int
    cursor: tuple[str, int] | None


def id_of_delayed(timer_id: int) -> str:
    """Stands for the id of a delayed message, which it gets when it is due."""
    return f"\0 delayed {timer_id}"
