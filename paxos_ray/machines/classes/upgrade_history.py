"""An object's past classes and migrations, recorded since `Feature.UPGRADE_HISTORY`."""

from typing import NamedTuple

from paxos_ray.machines.values.paged_snapshot import Fields


class MigrationRecord(NamedTuple):
    """A migration's name and the digest of its own code, as compiled by version `python`."""

    name: str
    python: str
    digest: str

    def differs_from(self, other: MigrationRecord) -> bool:
        """Return whether the code differs. Digests from two Python versions cannot tell."""
        return self.python == other.python and self.digest != other.digest


class UpgradeHistory(NamedTuple):
    """The fingerprints of an object's former classes, and the latest migration with each name.

    Since `Feature.FUNCTION_TEXT`, `former` also has each class's `text_digest`, which identifies it
    on other Python versions.
    """

    former: tuple[str, ...] = ()
    migrations: tuple[MigrationRecord, ...] = ()

    def migration(self, name: str) -> MigrationRecord | None:
        """Return the migration with this name, if one was applied."""
        return next((each for each in self.migrations if each.name == name), None)

    def with_class(self, old: str, new: str) -> UpgradeHistory:
        """Return the history after fingerprint `new` replaces `old`, which may be empty."""
        former = dict.fromkeys((*self.former, old))
        return self._replace(former=tuple(each for each in former if each not in (new, "")))

    def with_migration(self, record: MigrationRecord) -> UpgradeHistory:
        """Return the history with this migration recorded."""
        others = (each for each in self.migrations if each.name != record.name)
        return self._replace(migrations=(*others, record))

    def plain(self) -> Fields:
        """Return the history in its storage and wire format."""
        return self.former, tuple(map(tuple, self.migrations))

    @classmethod
    def parse(cls, fields: Fields) -> UpgradeHistory:
        """Rebuild a history from the result of `plain`."""
        former, migrations = fields
        return cls(tuple(former), tuple(map(MigrationRecord._make, migrations)))
