"""Checks an upgrade against the object's earlier classes and migrations."""

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from paxos_ray.machines.classes.deployed_class import PYTHON, fingerprints_of
from paxos_ray.machines.errors import ClassNeeded, MigrationChanged
from paxos_ray.machines.user_code.digests.fingerprint import base_of, migration_name, own_code
from paxos_ray.machines.user_code.digests.structural_digest import structural_digest
from paxos_ray.system.logs import log

if TYPE_CHECKING:
    from paxos_ray.machines.classes.upgrade import Comparison
    from paxos_ray.machines.classes.upgrade_history import MigrationRecord, UpgradeHistory


class UpgradeRules(NamedTuple):
    """The options of `Island.upgrade`."""

    once: bool = False
    downgrade: bool = False
    is_only_program: bool = False
    """Whether the caller embeds the island, so that an earlier class means a reverted edit."""

    def keeps_newer_code(self, name: str, cls: type) -> bool:
        """Return whether the object should keep the class that replaced `cls`, and log it if so."""
        if self.downgrade or (self.is_only_program and not self.once):
            return False
        log.warning(
            "%r has newer code than this program's %s, and keeps it. To revert to this code, pass "
            "downgrade=True",
            *(name, cls.__qualname__),
        )
        return True

    def for_former_class(
        self, name: str, new: MigrationRecord, history: UpgradeHistory
    ) -> UpgradeRules:
        """Return the rules for a migration that comes with a class that the object had before.

        Reverting a class does not undo its migration, so that must not run again. Raises
        `MigrationChanged` if a later migration may have undone it.
        """
        known = history.migration(new.name)
        if self.once or known is None:
            return self
        if known != history.migrations[-1] or known.differs_from(new):
            raise MigrationChanged(
                f"{name!r} already had this class and a migration called {new.name}, and its state "
                "may still be in the migrated form. Nothing was upgraded. To run this migration, "
                "give it another name; otherwise, omit it"
            )
        return self._replace(once=True)

    def check_certain(
        self, name: str, cls: type, new: MigrationRecord, history: UpgradeHistory
    ) -> None:
        """Raise `ClassNeeded` if a migration would run for a class that may be unchanged."""
        if not self.once or history.migration(new.name) is None:
            raise ClassNeeded(
                f"{name!r} was stored by another Python version, and its class cannot be compared "
                f"with this {cls.__qualname__}, so the migration {new.name} might run a second "
                f"time. Nothing was upgraded. Call island.deploy({name!r}, {cls.__qualname__}) "
                "once, with the class as it was stored. After that, upgrade works as usual"
            )

    def check_migration(
        self, name: str, new: MigrationRecord, history: UpgradeHistory, is_new_class: bool
    ) -> None:
        """Raise `MigrationChanged` if a migration would run again. Warn if it might, or never."""
        known = history.migration(new.name)
        if known is None:
            if self.once and not is_new_class:
                log.warning(
                    "%r already has this class, so the migration %s counts as done without "
                    "running. To run it, change the class and give the migration another name",
                    *(name, new.name),
                )
        elif self.once and known.differs_from(new):
            raise MigrationChanged(
                f"{name!r} already had a migration called {new.name}, with different code. "
                "Nothing was upgraded. If this is a new migration, give it another name; "
                "otherwise, omit it"
            )
        elif not self.once and is_new_class:
            if new.digest and known == new:
                raise MigrationChanged(
                    f"{name!r} already had the migration {new.name}, which would run a second "
                    "time. Nothing was upgraded. Pass once=True to skip it, or give it another "
                    "name if it must run again"
                )
            log.warning(
                "an earlier upgrade of %r had a migration called %s, and this one will also run. "
                "Pass once=True to run each name only once, and give each migration its own name",
                *(name, new.name),
            )


def is_former(cls: type, current: str, history: UpgradeHistory, comparison: Comparison) -> bool:
    """Return whether an object had `cls` before the class with the `current` fingerprint."""
    own = set(fingerprints_of(cls))
    # An earlier release stored only the base, which cannot tell edits of wrapped functions apart.
    if base_of(current) not in (bases := set(map(base_of, own))):
        own |= bases
    return comparison == "former" or not own.isdisjoint(history.former)


def may_have_had(cls: type, current: str, history: UpgradeHistory) -> bool:
    """Return whether an earlier release stored `cls`, apart from its wrapped functions."""
    return not {current, *history.former}.isdisjoint(map(base_of, fingerprints_of(cls)))


def record_of(migrate: Callable[[Any], Any]) -> MigrationRecord:
    """Build the record for a migration."""
    from paxos_ray.machines.classes.upgrade_history import MigrationRecord

    digest = ""
    with suppress(Exception):  # a bound value may have no digest; then only the name counts
        digest = structural_digest(own_code(migrate)).hex()
    return MigrationRecord(migration_name(migrate), PYTHON, digest)
