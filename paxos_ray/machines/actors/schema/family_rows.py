"""Rows and responses for parent and child runs. See `rows` for the format."""

from typing import Final, NamedTuple

from paxos_ray.machines.actors.schema.rows import Plain
from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.machines.values.argument_kinds import ArgumentKind, rows_of

MAX_ANCESTORS: Final = 100
"""The maximum number of a run's ancestors to examine. Part of `Feature.SHARED_PLACES`."""

ParentId = tuple[str, int]
"""A group ID and a run number. Unlike names, these are never reused."""


class Link(NamedTuple):
    """A reference to a run's parent, by name and by `ParentId`.

    `place` is the child's arrival order in its group. `timer_id` is 0 unless the child is a delayed
    message.
    """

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
    """An order to cancel a run's children."""

    force: bool
    has_effect: bool

    def concerns(self, link: Link) -> bool:
        """Return whether the order currently applies to a child."""
        return self.has_effect and (self.force or not link.is_cleanup)


class Retries(NamedTuple):
    """A run's retry state.

    Attributes:
        made: How many times the run has been retried.
        due: If the run has failed, its parent retries it once the parent's own retry count reaches
            this value.
        is_cancelled: Whether a cancellation arrived while the run was failed. If so, its handler
            does not retry it.
    """

    made: int = 0
    due: int = 1
    is_cancelled: bool = False

    @property
    def is_due_at_once(self) -> bool:
        """Whether the next attempt at the parent's step should retry the run."""
        return self.due == 0


class Sweep(NamedTuple):
    """Progress in cancelling children: up to place `done` so far, ending at `last`."""

    done: int
    last: int


class PlaceOwner(NamedTuple):
    """A run that shares its place. `number` distinguishes runs with the same name."""

    key: str
    id: str
    number: int


class Parent(NamedTuple):
    """A run that starts another run, identified by `group`, actor `key` and `id`.

    `is_cleanup` is true if the parent's method received a cancellation before it requested the
    start (or the step that performs it), or if that step is an undo.
    """

    group: str
    key: str
    id: str
    is_cleanup: bool


_PARENTS = rows_of(Parent)
PARENT: Final = ArgumentKind("a run", lambda value: _PARENTS.fits([value]))


class FamilyPage(NamedTuple):
    """A run's parent and a page of its children.

    Attributes:
        parent: A pair of a group name and a plain `RunRecord`, or None.
        children: A list of such pairs.
        total: The number of children, including messages that have yet to start their runs.
        cursor: The cursor for the next page, or None on the last page.
    """

    parent: tuple[str, Plain[RunRecord]] | None
    children: list[tuple[str, Plain[RunRecord]]]
    total: int
    cursor: tuple[str, int] | None


def id_of_delayed(timer_id: int) -> str:
    """Return a placeholder ID for a delayed message, which has no ID until it is due."""
    return f"\0 delayed {timer_id}"
