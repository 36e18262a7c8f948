"""Reads the parent and the children of a run."""

from itertools import starmap
from sys import maxsize
from typing import Final, NamedTuple

from paxos_ray.durable.workflows.reports import RunStatus, status_of
from paxos_ray.machines.actors.calls import AsyncStoreReader, Store
from paxos_ray.machines.actors.schema.dependency_rows import OBSTACLES, RunDependencies
from paxos_ray.machines.actors.schema.family_rows import FamilyPage
from paxos_ray.machines.actors.schema.rows import Plain, fields_of, parser_of
from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.machines.standard.base import PAGE_ENTRIES
from paxos_ray.machines.values.paged_snapshot import Fields


class Relative(NamedTuple):
    """A related run and its group. The status omits the latest output."""

    group: str
    status: RunStatus


class Family(NamedTuple):
    """A run's relatives; see `FamilyPage`. `cursor` is set if children were omitted."""

    parent: Relative | None
    children: list[Relative]
    total: int
    cursor: tuple[str, int] | None
    dependencies: RunDependencies = RunDependencies()

    @property
    def remarks(self) -> list[str]:
        """Explanations of which commands skip the run, and why."""
        obstacles = {
            "no handler or filter retries this run": self.dependencies.retry_obstacle,
            "this run is kept": self.dependencies.deletion_obstacle,
        }
        return [f"{effect}: {OBSTACLES[each]}" for effect, each in obstacles.items() if each]


NO_FAMILY: Final = Family(parent=None, children=[], total=0, cursor=None)


async def read_family(ask: AsyncStoreReader, key: str, id: str, most: int = maxsize) -> Family:
    """Return a run's parent and its first `most` children, skipping any that do not exist."""
    children: list[Relative] = []
    cursor: Fields | None = ()
    while cursor is not None and most > 0:
        page = parser_of(FamilyPage)(
            await ask(Store.family, key, id, min(most, PAGE_ENTRIES), *cursor)
        )
        children += starmap(_relative, page.children)
        cursor = page.cursor
        most -= PAGE_ENTRIES
    parent = None if page.parent is None else _relative(*page.parent)
    (dependencies,) = await ask(Store.run_dependencies, [(key, id)])
    return Family(
        parent, children, page.total, page.cursor, RunDependencies(*fields_of(dependencies))
    )


def _relative(group: str, record: Plain[RunRecord]) -> Relative:
    return Relative(group, status_of(record))
