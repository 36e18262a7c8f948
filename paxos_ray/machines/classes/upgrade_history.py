"""The classes and migrations that an object has had, from `Feature.UPGRADE_HISTORY` on."""

from __future__ import annotations

from typing import NamedTuple

from paxos_ray.machines.values.paged_snapshot import Fields


class MigrationRecord(NamedTuple):
    """A migration's `name`, and the `digest` of its own code as this `python` has compiled it."""

    name: str
    python: str
    digest: str


class UpgradeHistory(NamedTuple):
    """The fingerprints of an object's `former` classes, and the last migration of each name."""

    former: tuple[str, ...] = ()
    migrations: tuple[MigrationRecord, ...] = ()

    def migration(self, name: str) -> MigrationRecord | None:
        """The migration of this name, if the object has had one."""
        return next((each for each in self.migrations if each.name == name), None)

    def with_class(self, old: str, new: str) -> UpgradeHistory:
        """The history after the class with the fingerprint `new` has replaced `old`."""
        return self._replace(former=tuple(each for each in (*self.former, old) if each != new))

    def with_migration(self, record: MigrationRecord) -> UpgradeHistory:
        """The history after this migration."""
        others = (each for each in self.migrations if each.name != record.name)
        return self._replace(migrations=(*others, record))

    def plain(self) -> Fields:
        """The history as it is stored and sent."""
        return self.former, tuple(map(tuple, self.migrations))

    @classmethod
    def parse(cls, fields: Fields) -> UpgradeHistory:
        """The inverse of `plain`."""
        former, migrations = fields
        return cls(tuple(former), tuple(map(MigrationRecord._make, migrations)))
