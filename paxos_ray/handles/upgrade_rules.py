"""Checks an upgrade against the object's earlier classes and migrations."""

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from paxos_ray.machines.classes.deployed_class import PYTHON, fingerprints_of
from paxos_ray.machines.classes.upgrade import Comparison
from paxos_ray.machines.classes.upgrade_history import MigrationRecord, UpgradeHistory
from paxos_ray.machines.errors import ClassNeeded, MigrationChanged
from paxos_ray.machines.pickling.migration_identity import migration_name, own_code
from paxos_ray.machines.pickling.structural_digest import structural_digest

log = logging.getLogger("paxos_ray")


class UpgradeRules(NamedTuple):
    """The options of `Island.upgrade`."""

    once: bool = False
    downgrade: bool = False

    def keeps_newer_code(
        self, name: str, cls: type, history: UpgradeHistory, comparison: Comparison
    ) -> bool:
        """Return whether the object should keep a newer class that replaced `cls`.

        Logs a warning if `cls` was replaced, unless `downgrade` is set.
        """
        is_former = comparison == "former" or set(history.former) & set(fingerprints_of(cls))
        if self.downgrade or not is_former:
            return False
        if self.once:
            outcome = "and keeps it. To revert to this code, pass downgrade=True"
        else:
            outcome = (
                "and is reverting to this code. Pass once=True to keep the newer code, or "
                "downgrade=True if this is intended"
            )
        log.warning("%r has newer code than this program's %s, %s", name, cls.__qualname__, outcome)
        return self.once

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
        """Warn if a migration will run again or never run. Raises `MigrationChanged`."""
        known = history.migration(new.name)
        if known is None:
            if self.once and not is_new_class:
                log.warning(
                    "%r already has this class, so the migration %s counts as done without "
                    "running. To run it, change the class and give the migration another name",
                    *(name, new.name),
                )
        elif self.once and known.python == new.python and known.digest != new.digest:
            raise MigrationChanged(
                f"{name!r} already had a migration called {new.name}, with different code. "
                "Nothing was upgraded. If this is a new migration, give it another name; "
                "otherwise, omit it"
            )
        elif not self.once and is_new_class:
            log.warning(
                "an earlier upgrade of %r had a migration called %s, and this one will also run. "
                "Pass once=True to run each name only once, and give each migration its own name",
                *(name, new.name),
            )


def record_of(migrate: Callable[[Any], Any]) -> MigrationRecord:
    """Build the record for a migration."""
    digest = ""
    with suppress(Exception):  # a bound value may have no digest; then only the name counts
        digest = structural_digest(own_code(migrate)).hex()
    return MigrationRecord(migration_name(migrate), PYTHON, digest)
