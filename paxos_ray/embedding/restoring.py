"""Starts an embedded island from a backup or archive.

A program that passes `from_backup` runs many times, but only its first run restores. The folder
records the island's source, and later runs with the same source resume from the files.
"""

import json
import os
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import NamedTuple

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.citizen.snapshots.chunks import LocalContent
from paxos_ray.core.position import Position
from paxos_ray.embedding import folder, opening
from paxos_ray.embedding.opening import End, closed_on_error, new_citizen, resume, stored
from paxos_ray.island.archives.access import check_archive, reaching_store, warn_of_held_takeover
from paxos_ray.island.backups.large_values import stored_values
from paxos_ray.island.backups.saved_state import restored_event, saved_state
from paxos_ray.island.stored_launch import Omitted, for_next_launch
from paxos_ray.storage.archives.layout import spans_in, written_folders
from paxos_ray.storage.backups.backup_file import BackupFile
from paxos_ray.storage.backups.encryption import PrivateKeys
from paxos_ray.storage.directory import (
    RESTORED,
    delete_ignore_file,
    delete_unfinished,
    mark_restore,
)
from paxos_ray.storage.inventory import StoredCitizen, citizen_paths, is_unfinished
from paxos_ray.storage.locations import as_folder_error, check_parent, write_bytes
from paxos_ray.storage.paths import is_same, is_url
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument, MissingFiles, StorageError
from paxos_ray.wire.events import START, to_rows
from paxos_ray.wire.reports import Identity
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import Credentials, root_of
from paxos_ray.wire.urls import redact_url

FORMAT = 1
"""The format version of the `RESTORED` file."""


class Origin(NamedTuple):
    """The contents of `RESTORED`, which records how an island was restored.

    Attributes:
        republic: The island's cluster ID.
        source: A path, or a URL without credentials.
        at: The requested point in time.
        state: The cluster ID and position of a local backup file. Empty for other sources.
    """

    republic: str
    source: str
    at: str
    state: str
    hold: bool


@dataclass(frozen=True, slots=True)
class Restore:
    """The validated restore arguments of `embed`."""

    source: str
    moment: datetime | Position | None
    hold: bool
    accept_loss: bool
    secret: str | bytes | None = field(repr=False)
    keys: PrivateKeys
    omitted: Omitted

    def start_citizen(
        self, report: Callable[[str], None], settings: Settings, credentials: Credentials, end: End
    ) -> Citizen:
        """Start the citizen in a directory that this process owns.

        Raises `StorageError` or `NotAdmitted`.
        """
        directory = Path(str(settings.storage))
        with as_folder_error(directory):
            files = folder.own_files(directory)
            if not is_unfinished(files):
                plan = folder.plan_alone(settings.island, directory, files)
                if plan is not None:
                    self.check_origin(directory, plan.republic)
                    return resume(plan, settings, credentials, end, self.omitted, self.source)
            # An earlier moment may have keys that the archive has since retired.
            inherits_keys = self.omitted.encrypt_to and self.moment is None
            check_archive(
                settings, source=self.source, on_nodes=False, are_keys_known=not inherits_keys
            )
            if self.hold:
                warn_of_held_takeover(settings)
            with _marked_unfinished(directory, files):
                citizen = self._restore(report, for_next_launch(settings, None), credentials, end)
            stored(citizen)
        if settings.archive is not None and not self._continues_archive(settings):
            # A repeated restore would reject a new archive as another island's, so this comes
            # last. If it is interrupted, the next start continues from the files.
            with closed_on_error(citizen):
                report("archiving the state")
                citizen.complete_archive()
        return citizen

    def _continues_archive(self, settings: Settings) -> bool:
        return settings.archive is not None and is_same(self.source, settings.archive)

    def check_origin(self, directory: Path, republic: str) -> Origin:
        """Return the origin of the island in this directory.

        Raises `StorageError` unless it was restored from the same state.
        """
        known, wanted = _read_origin(directory), self._origin(republic)
        if known is None or known.republic != root_of(republic):
            problem = "an island is stored there already, and it was not restored from a backup"
        elif _is_same(known, wanted):
            return known
        elif (known.source, known.at) == (wanted.source, wanted.at):
            problem = f"its island was restored from an earlier file at {known.source}"
        else:
            as_of = f" as of {known.at}" if known.at else ""
            problem = f"its island was restored from {known.source}{as_of}"
        raise StorageError(
            directory,
            f"{problem}. To keep using that island, omit from_backup. To restore {wanted.source}, "
            "use another folder or delete this one",
        )

    def _origin(self, republic: str) -> Origin:
        at = "" if self.moment is None else str(self.moment)
        if is_url(self.source):
            return Origin(republic, redact_url(self.source).rstrip("/"), at, "", self.hold)
        state = ""
        if os.path.isfile(self.source):
            with BackupFile(Path(self.source), self.source) as file:
                state = f"{file.republic} {file.backup.position}"
        return Origin(republic, os.path.realpath(self.source), at, state, self.hold)

    def _restore(
        self, report: Callable[[str], None], settings: Settings, credentials: Credentials, end: End
    ) -> Citizen:
        republic = uuid.uuid4().hex
        identity = Identity(
            uuid.uuid4().hex[:8], republic, republic, founder=True, accepts_loss=self.accept_loss
        )
        with saved_state(self.source, self.moment, self.secret, report, keys=self.keys) as saved:
            if self.omitted.encrypt_to:
                settings = saved.with_same_keys(settings)
                check_archive(settings, source=self.source, on_nodes=False)
            if self.omitted.keep and self._continues_archive(settings):
                settings = saved.with_same_retention(settings)
            record = json.dumps({"format": FORMAT, **self._origin(republic)._asdict()})
            write_bytes(f"{settings.storage}/{RESTORED}", record.encode())
            initial = saved.initial._replace(snapshot=[LocalContent(saved.content)], hold=self.hold)
            citizen = new_citizen(identity, settings, credentials, end, initial)
        with closed_on_error(citizen):
            values = citizen.large_values
            for value in stored_values(
                settings.island, saved.folder, values.referenced(), self.keys, self.accept_loss
            ):
                report(f"large value of {value.content.size / 1e6:,.0f} MB")
                for number, piece in enumerate(value.pieces()):
                    values.store.hold(value.content, number, piece)
            if self._continues_archive(settings):
                # No write could be restored until this is done. If it is interrupted, so is the
                # restore, and the next start repeats both.
                report("archiving the state")
                citizen.complete_archive()
            report("storing the state")
            citizen.recovery.finish_restore()
            event = restored_event(self.source, self.moment)
            citizen.status.event_copy.exchange(to_rows([event]), START)
        return citizen


def _is_same(known: Origin, wanted: Origin) -> bool:
    """Return whether two restores request the same state.

    The backup may have been moved or deleted in between.
    """
    if known.state and wanted.state:
        return known.state == wanted.state and known.at == wanted.at
    return (known.source, known.at) == (wanted.source, wanted.at)


def _read_origin(directory: Path) -> Origin | None:
    try:
        fields = json.loads((directory / RESTORED).read_bytes())
        return Origin(*(fields[name] for name in Origin._fields))
    except FileNotFoundError, ValueError, KeyError, TypeError:
        return None


@contextmanager
def _marked_unfinished(directory: Path, leftovers: Sequence[StoredCitizen]) -> Iterator[None]:
    """Mark a restore as unfinished, and delete the leftovers of an interrupted one.

    If the block raises, the files that it wrote are deleted. Otherwise, the marker stays until
    `opening.stored`.
    """
    mark_restore(str(directory), unfinished=True)
    delete_unfinished([file.path for file in leftovers])
    try:
        yield
    except BaseException:
        with suppress(OSError):  # on failure, the marker stays
            delete_unfinished([str(path) for path in citizen_paths(directory)])
            (directory / RESTORED).unlink(missing_ok=True)
            delete_ignore_file(directory)
            mark_restore(str(directory), unfinished=bool(leftovers))
        raise


@dataclass(frozen=True, slots=True)
class AutoRestore:
    """Starts an embedded island from its files or its archive: `embed(auto_restore=True)`.

    Runs `restore` if the folder has no island. If the archive has none either, `may_create` decides
    whether to start an empty one.
    """

    restore: Restore
    may_create: bool

    def start_citizen(
        self, report: Callable[[str], None], settings: Settings, credentials: Credentials, end: End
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
        with closed_on_error(citizen):
            # No write can be restored until the new span's state is archived.
            report("archiving the state")
            citizen.complete_archive()
            _warn_of_unusable_keys(citizen.state.settings, self.restore.keys)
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
        with as_folder_error(directory):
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
