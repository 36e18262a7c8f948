"""Starts an embedded island from its files or its archive: `embed(auto_restore=True)`."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.embedding import folder, opening
from paxos_ray.embedding.restoring import Restore
from paxos_ray.island.archives.access import reaching_store
from paxos_ray.storage.archives.layout import spans_in, written_folders
from paxos_ray.storage.backups.encryption import PrivateKeys
from paxos_ray.storage.inventory import is_unfinished
from paxos_ray.storage.locations import check_parent
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument, MissingFiles, StorageError
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import Credentials
from paxos_ray.wire.urls import redact_url


@dataclass(frozen=True, slots=True)
class AutoRestore:
    """Runs `restore` if the folder has no island.

    If the archive has none either, `may_create` decides whether to start an empty one.
    """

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
                "island %r has no files in %s, so it is being restored from %s%s",
                settings.island,
                settings.storage,
                redact_url(self.restore.source),
                _describe_latest_moment(self.restore.source),
            )
            with _advising_manual_restore(self.restore.source):
                citizen = self.restore.start_citizen(report, settings, credentials, end)
        else:
            citizen = opening.start_citizen(
                settings, credentials, end, self.restore.omitted, self.may_create
            )
        assert citizen.archiver is not None
        try:
            # No write can be restored until the new span's state is archived.
            report("archiving the state")
            citizen.complete_archive()
            _warn_of_unusable_keys(citizen.state.settings, self.restore.keys)
        except BaseException:
            citizen.close()
            raise
        citizen.archiver.on_takeover = partial(_stop, citizen, self.restore.source)
        if citizen.state.applied_log.replica.is_held:
            log.warning(
                "island %r is held, because it continues a held copy. Its actors, timers and runs "
                "wait until you call island.release() or run `paxos-ray release`",
                settings.island,
            )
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


def _describe_latest_moment(url: str) -> str:
    with reaching_store(has_files=False):
        times = [span.until for last in written_folders(url)[-1:] for span in spans_in(last)]
    if not times:
        return ""  # the restore reports what is missing
    latest = max(times)
    age = timedelta(seconds=max(0, round((datetime.now(UTC) - latest).total_seconds())))
    return f", as of {latest.astimezone().isoformat(' ', 'seconds')} ({age} ago)"


@contextmanager
def _advising_manual_restore(url: str) -> Iterator[None]:
    """Add advice to errors about the archive's files: `auto_restore` never accepts their loss."""
    try:
        yield
    except StorageError as error:
        is_in_archive = str(error.path).startswith((url, redact_url(url)))
        if type(error) is not StorageError or error.errno is not None or not is_in_archive:
            raise
        raise StorageError(
            error.path,
            f"{error.why.rstrip('.')}. If files are lost permanently, restore the rest: start once "
            f"with from_backup={redact_url(url)!r} and hold=False, and without auto_restore and "
            "create=False",
        ) from error.__cause__


def _warn_of_unusable_keys(settings: Settings, keys: PrivateKeys) -> None:
    """Omitting `decrypt_with` is not a mistake: it keeps the private key off the server."""
    try:
        if settings.encrypt_to and keys.identities:
            keys.require(settings.encrypt_to, str(settings.archive))
    except (StorageError, InvalidArgument) as error:
        log.warning(
            "island %r cannot be restored automatically until you fix decrypt_with: %s",
            settings.island,
            error,
        )


def _stop(citizen: Citizen, url: str) -> None:
    why = (
        f"another island took over its archive, {redact_url(url)}. Make sure that only one server "
        "runs. Keep this folder, which may have writes that the other island is missing"
    )
    log.error("island %r is stopping, because %s", citizen.state.settings.island, why)
    citizen.state.end(why)
