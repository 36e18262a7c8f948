"""Starts an embedded island from its files or its archive: `embed(auto_restore=True)`."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.embedding import folder, opening
from paxos_ray.embedding.restoring import Restore
from paxos_ray.island.archives.access import reaching_store
from paxos_ray.storage.archives.layout import written_folders
from paxos_ray.storage.inventory import is_unfinished
from paxos_ray.storage.locations import check_parent
from paxos_ray.wire.errors import MissingFiles, StorageError
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import Credentials
from paxos_ray.wire.urls import redact_url

log = logging.getLogger("paxos_ray")


@dataclass(frozen=True, slots=True)
class AutoRestore:
    """Uses `restore` if the folder has no island. `may_create` applies if the archive has none."""

    restore: Restore
    may_create: bool

    def start_citizen(
        self,
        report: Callable[[str], None],
        settings: Settings,
        credentials: Credentials,
        end: opening.End,
    ) -> Citizen:
        """Start the citizen in a directory that this process owns, and archive its state.

        Raises `StorageError`, `MissingFiles`, `NotAdmitted`."""
        if self._needs_restore(settings):
            log.warning(
                "island %r has no files in %s, so it is being restored from %s",
                settings.island,
                settings.storage,
                redact_url(self.restore.source),
            )
            citizen = self.restore.start_citizen(report, settings, credentials, end)
        else:
            citizen = opening.start_citizen(settings, credentials, end, self.may_create)
        assert citizen.archiver is not None
        try:
            # Until a new span has its state, no write could be restored.
            report("archiving the state")
            citizen.complete_archive()
        except BaseException:
            citizen.close()
            raise
        citizen.archiver.on_takeover = partial(_stop, citizen, self.restore.source)
        return citizen

    def _needs_restore(self, settings: Settings) -> bool:
        name, directory, url = settings.island, Path(str(settings.storage)), self.restore.source
        with folder.as_folder_error(directory):
            stored = folder.own_files(directory)
            has_island = not is_unfinished(stored) and bool(
                folder.plan_alone(name, directory, stored)
            )
        with reaching_store(has_files=has_island):
            archived = written_folders(url)
            if not archived:
                check_parent(url)
        if has_island:
            return False
        if archived and archived[-1].island != name:
            raise StorageError(
                url,
                f"it contains the archive of another island, {archived[-1].island!r}. Check the "
                "name and the location. To restore it under a new name, use from_backup",
            )
        if not archived and not self.may_create:
            raise MissingFiles(
                f"island {name!r} has no files in {directory} and no archive in {redact_url(url)}, "
                "and create=False forbids starting an empty one. Check both locations. For a first "
                "start, omit the option"
            )
        return bool(archived)


def _stop(citizen: Citizen, url: str) -> None:
    why = (
        f"another island took over its archive, {redact_url(url)}. Make sure that only one server "
        "runs. Keep this folder, which may have writes that the other island is missing"
    )
    log.error("island %r is stopping, because %s", citizen.state.settings.island, why)
    citizen.state.end(why)
