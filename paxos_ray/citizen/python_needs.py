"""Finds the pinned runs, migrations and objects whose code runs only on another Python version.

While there are any, the island keeps its feature level, so that the previous release can still open
its files on that Python. An alarm lists them.
"""

import shlex
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from paxos_ray.machines.actors.schema.run_rows import FINAL, RunKey, RunVersion
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.standard.table import Table
from paxos_ray.machines.user_code.stored_code import PYTHON

_ROWS_PER_LOOK = 2_000  # limits how long one look at a table holds the citizen's lock


@dataclass
class _Search:
    """Looks for a row of a table that needs old code, a few rows at a time.

    Rows stop needing such code but do not start to, so each look resumes where the last one ended.
    """

    needs_code: Callable[[Any, Any], bool]
    text: str
    start: Any = None
    is_found: bool = False
    is_exhausted: bool = False

    def look(self, table: Table[Any, Any]) -> None:
        if self.is_exhausted:
            return
        self.is_found = False
        count = 0
        for key, row in islice(table.items(self.start), _ROWS_PER_LOOK):
            self.start = key
            count += 1
            if self.needs_code(key, row):
                self.is_found = True
                return
        self.is_exhausted = count < _ROWS_PER_LOOK


@dataclass
class _Version:
    """The searches for one deployment's pinned runs and for the actors that need its migrations."""

    runs: list[_Search] = field(default_factory=list)
    actors: list[_Search] = field(default_factory=list)


class PythonNeeds:
    """One citizen's view of the code that needs another Python. Use it with the citizen's lock."""

    def __init__(self, island: str) -> None:
        self._island = island
        self._versions: dict[tuple[ActorStore, int], _Version] = {}
        self.found: tuple[str, ...] = ()
        """A description of each need with its remedy, as of the last `look`."""
        self.is_searching = False
        """Whether the last `look` was unable to rule out further needs."""

    def look(self, replica: Replica) -> None:
        """Update `found` and `is_searching`."""
        found = [
            f"the object {name!r} needs Python {python}: call island.deploy({name!r}, {cls})"
            for name, cls, python in replica.objects_needing_python()
        ]
        self.is_searching = False
        known, self._versions = self._versions, {}
        for name, store in replica.actor_stores.items():
            current = store.hosts.version
            for number in sorted({current, *store.hosts.kept.uses} - {0}):
                version = known.get((store, number)) or self._examine(name, store, number)
                self._versions[store, number] = version
                searches: list[tuple[_Search, Table[Any, Any]]]
                searches = [(each, store.tables.run_versions) for each in version.runs]
                if number == current:
                    searches += [(each, store.tables.states) for each in version.actors]
                for search, table in searches:
                    search.look(table)
                    found += [search.text] if search.is_found else []
                    self.is_searching |= not (search.is_found or search.is_exhausted)
        self.found = tuple(found)

    def _examine(self, group: str, store: ActorStore, number: int) -> _Version:
        deployment: Any = store.hosts.deployment_of(number) or {}
        if deployment.get("python", PYTHON) == PYTHON and not deployment.get("migrations"):
            return _Version()
        return _Version(
            list(self._searches_for_runs(group, store, number, deployment)),
            list(self._searches_for_actors(group, deployment)),
        )

    def _searches_for_runs(
        self, group: str, store: ActorStore, number: int, deployment: Any
    ) -> Iterator[_Search]:
        from paxos_ray.durable.code.versions import can_run

        def is_pinned_here(key: RunKey, row: RunVersion) -> bool:
            is_pinned = row.is_pinned and row.version == number
            return is_pinned and store.tables.runs[key].state not in FINAL

        if not can_run(deployment):
            move = shlex.join(["paxos-ray", "runs", "move", self._island, group])
            yield _Search(
                is_pinned_here,
                f"runs of group {group!r} that are pinned to version {number} need Python "
                f"{deployment['python']}: deploy the class and run `{move} --version {number}`, or "
                "delete them",
            )

    def _searches_for_actors(self, group: str, deployment: Any) -> Iterator[_Search]:
        from paxos_ray.durable.code.versions import can_run_migration
        from paxos_ray.durable.data.deployment_fields import Migration

        for migration in map(Migration._make, deployment["migrations"]):
            if not can_run_migration(migration):
                yield _Search(
                    lambda _, state, since=migration.since: state.version < since,  # type: ignore[misc]
                    f"the migration {migration.name} of group {group!r} needs Python "
                    f"{migration.python}: pass it to island.actors as migrate again",
                )
