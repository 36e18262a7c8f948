"""Reads state from a backup or archive for a restored island's first citizen."""

from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from itertools import chain, islice, takewhile
from pathlib import Path
from typing import NamedTuple

from paxos_ray.citizen.replay import is_founder_error, restore_error
from paxos_ray.core.log import ENTRY_HEFT, Entry, heft
from paxos_ray.core.position import Position
from paxos_ray.core.retirement import EPOCH, next_epoch
from paxos_ray.island.backups.large_values import (
    FOLDER,
)
from paxos_ray.machines.classes.recorded_failures import FailedCalls
from paxos_ray.storage.archives.layout import (
    LOG,
    ArchiveFile,
    ArchiveFolder,
    LogFile,
    files,
    folders,
    read_logs,
)
from paxos_ray.storage.archives.search import (
    RestorePoint,
    collected,
    describe_early_end,
    entries_after,
    find_restore_point,
    with_earlier_moment,
    with_older_state,
)
from paxos_ray.storage.archives.values import values_in
from paxos_ray.storage.backups.backup_file import KIND, BackupFile
from paxos_ray.storage.backups.container import Container
from paxos_ray.storage.backups.encryption import NO_KEYS, KeyNeeded, PrivateKeys, new_naming_key
from paxos_ray.storage.locations import reading, reject_folder, url_of
from paxos_ray.storage.paths import PathName
from paxos_ray.storage.state_copy import CopyProgress
from paxos_ray.system.logs import log
from paxos_ray.wire.codec import seal
from paxos_ray.wire.errors import (
    InvalidArgument,
    NotAdmitted,
    SecretNeeded,
    StorageError,
    WrongSecret,
)
from paxos_ray.wire.events import IslandEvent, event_now
from paxos_ray.wire.reports import InitialState
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import Credentials, credentials_of
from paxos_ray.wire.urls import redact_url

# The size of a batch of log entries. The citizen writes changed rows after each batch.
_BATCH_BYTES = 8 << 20

_MAX_RETENTION_READS = 3  # how many log files to try for an archive's retention period
_EXPIRED_SLACK = timedelta(days=2)  # twice the time between states, by default


class SavedState(NamedTuple):
    """The state to restore.

    Attributes:
        initial: The first citizen's initial state.
        folder: The URL of the directory that contains the large values.
        content: The data to send instead while `initial.snapshot` is empty.
        recipients: The public keys that the state is encrypted to.
        read_keep_s: Returns an archive's latest retention period, or None if none is recorded.
    """

    initial: InitialState
    folder: str
    content: Iterable[bytes] = ()
    recipients: tuple[str, ...] = ()
    read_keep_s: Callable[[], float | None] = lambda: None

    def with_same_keys(self, settings: Settings) -> Settings:
        """Return settings that encrypt to the keys that this state is encrypted to, if any."""
        if not self.recipients:
            return settings
        return replace(settings, encrypt_to=self.recipients, naming_key=new_naming_key())

    def with_same_retention(self, settings: Settings) -> Settings:
        """Return settings with the latest retention period of their archive, which is the source.

        Raises `InvalidArgument` if none is recorded and it was evidently longer than the default.
        """
        if keep_s := self.read_keep_s():
            return replace(settings, keep_s=keep_s)
        _check_retention(str(settings.archive), timedelta(seconds=settings.keep_s))
        return settings


@contextmanager
def saved_state(
    source: PathName,
    at: datetime | Position | None,
    secret: str | bytes | None,
    report: Callable[[str], None],
    underway_bytes: int | None = None,
    keys: PrivateKeys = NO_KEYS,
) -> Iterator[SavedState]:
    """Open the state in the backup `source`, or in an archive as of `at`.

    `secret` applies to both the original and the restored island. `underway_bytes` is the maximum
    amount of content in flight to a citizen on Ray, or None if the citizen is in this process.

    Raises `StorageError`, `NotAdmitted` or `InvalidArgument`.
    """
    url = url_of(source)
    is_archive = bool(folders(url))
    if not is_archive:
        reject_folder(url)
    if not is_archive and at is not None:
        raise StorageError(
            url, "this is a backup, which has only one state, not an archive: leave `at` out"
        )
    point = find_restore_point(url, at) if is_archive else None
    values_folder = url + FOLDER if point is None else values_in(url)
    if point is not None and (warning := describe_early_end(point)):
        log.warning("%s: %s", redact_url(url), warning)

    @contextmanager
    def checked(path: Path, file_url: str) -> Iterator[BackupFile]:
        with BackupFile(path, file_url) as file:
            _verify_and_unlock(_origin_of(file, secret), keys, KIND.name, file)
            if is_archive or file.has_rows or underway_bytes is None:
                # Once the citizen has used a part, it is too late to reject the file.
                deque(_reported(file, "checked", report), maxlen=0)
            yield file

    with (
        _intact_state(url, point, checked) as (file, point),
        _with_commands(url, file.backup.island, at),
    ):
        origin = _origin_of(file, secret)

        def following() -> Iterator[tuple[Entry, FailedCalls | None]]:
            check = partial(_verify_and_unlock, origin, keys, LOG)
            return iter(()) if point is None else entries_after(point, check)

        def initial(top: Position) -> InitialState:
            last = file.backup.position.government if point is None else point.number
            number = next_epoch([last, top.government]) + EPOCH  # there may have been elections
            return InitialState([], (), number, top, restoring=True, has_rows=file.has_rows)

        def read_keep_s() -> float | None:
            logged = None if point is None else _logged_keep_s(point, secret)
            return logged or file.about.get("keep_s")

        top, inherited = file.backup.position, (file.recipients, read_keep_s)
        if file.has_rows:
            top = max((entry.position for entry, _ in following()), default=top)
            batches = _in_batches(
                takewhile(lambda each: each[0].position <= top, following()), report
            )
            with closing(_reported(file, "copied", report, underway_bytes or 0)) as parts:
                yield SavedState(initial(top), values_folder, chain(parts, batches), *inherited)
            return

        def with_entries() -> InitialState:
            entries, outcomes = collected(following())
            state = initial(entries[-1].position if entries else top)
            return state._replace(entries=tuple(entries), outcomes=outcomes or None)

        with closing(_reported(file, "read", report)) as parts:
            yield SavedState(with_entries(), values_folder, parts, *inherited)


@contextmanager
def _with_commands(url: str, island: str, at: datetime | Position | None) -> Iterator[None]:
    """Say what to do if the first citizen finds calls that only another Python can replay."""
    try:
        yield
    except StorageError as error:
        if is_founder_error(error):
            raise restore_error(error, url, island, at) from None
        raise


@contextmanager
def _intact_state(
    url: str,
    point: RestorePoint | None,
    checked: Callable[[Path, str], AbstractContextManager[BackupFile]],
) -> Iterator[tuple[BackupFile, RestorePoint | None]]:
    """Open the backup at `url`, or the newest intact state that leads to an archive's `point`."""
    while True:
        file_url = url if point is None else point.state.url
        with reading(file_url) as path, ExitStack() as opened:
            try:
                file = opened.enter_context(checked(path, file_url))
            except StorageError as error:
                if point is None or isinstance(error, KeyNeeded):
                    raise
                older = with_older_state(point)
                if older is None:
                    raise with_earlier_moment(error, point) from None
                point = older
                log.warning("%s. Restoring from an older state and the log instead", error)
            else:
                yield file, point
                return


def _logged_keep_s(point: RestorePoint, secret: str | bytes | None) -> float | None:
    """Return the retention period in the newest log, if that is newer than the point's state.

    The log may be later than the point, so a bad one must not prevent the restore.
    """
    for folder, file in islice(_later_logs(point), _MAX_RETENTION_READS):
        origin = credentials_of(folder.island, secret).under(folder.republic)
        with suppress(StorageError, NotAdmitted):
            for _, found in read_logs([file], last_parts_only=True):
                if isinstance(found, LogFile) and (keep_s := found.about.get("keep_s")):
                    _check_signature(origin, LOG, found)
                    return float(keep_s)
    return None


def _check_retention(url: str, keep: timedelta) -> None:
    """Raise `InvalidArgument` if the archive's writer retained more history than `keep` would."""
    times = sorted(file.at for folder in folders(url) for file in files(folder))
    # One expired state always remains, however old, along with the log up to the next state.
    if any(times[0] + _EXPIRED_SLACK < at < times[-1] - keep for at in times):
        raise InvalidArgument(
            f"the archive {redact_url(url)} has {(times[-1] - times[0]).days} days of history, and "
            f"an earlier release did not record its retention period. The default of {keep.days} "
            "days would delete that history: pass keep (--keep)"
        )


def _later_logs(point: RestorePoint) -> Iterator[tuple[ArchiveFolder, ArchiveFile]]:
    """Yield the archive's logs that were started after the point's state, newest first."""
    for folder in reversed(folders(point.url)):
        has_state = point.state.url.startswith(f"{folder.url}/")
        listed = point.folder_files if has_state else files(folder)
        for file in sorted(listed, key=lambda file: (file.launch, file.at), reverse=True):
            if file == point.state:
                return
            if file.kind == LOG:
                yield folder, file


def _origin_of(file: BackupFile, secret: str | bytes | None) -> Credentials:
    return credentials_of(file.backup.island, secret).under(file.republic)


def restored_event(source: str, moment: datetime | Position | None) -> IslandEvent:
    """Return the first event of a restored island."""
    as_of = "" if moment is None else f", as of {moment}"
    title = f"The island was restored from {redact_url(source)}{as_of}."
    detail = "Any later writes are not included."
    return event_now("restored", "warning", f"{title} {detail}", title=title, detail=detail)


def _reported(
    file: BackupFile, done: str, report: Callable[[str], None], underway_bytes: int = 0
) -> Generator[bytes]:
    progress = CopyProgress()
    passed_bytes = 0
    for part in file.content():
        yield part
        passed_bytes += len(part)
        arrived_bytes = max(0, passed_bytes - underway_bytes - progress.done_bytes)
        report(f"{done} {progress.add_bytes(arrived_bytes, file.content_bytes)}")


def _in_batches(
    found: Iterator[tuple[Entry, FailedCalls | None]], report: Callable[[str], None]
) -> Iterator[bytes]:
    """Yield sealed batches of entries and their outcomes."""
    batch = []
    size = 0
    for entry, failed in found:
        batch.append((entry, failed))
        size += heft(entry.body) + ENTRY_HEFT
        if size >= _BATCH_BYTES:
            yield seal(collected(batch))
            report(f"replayed the log up to {entry.position}")
            batch, size = [], 0
    yield seal(collected(batch))
    report("the first citizen is storing the rest of the state")


def _verify_and_unlock(
    origin: Credentials, keys: PrivateKeys, purpose: str, file: Container
) -> None:
    """Check a file's signature and give it the keys that decrypt it."""
    _check_signature(origin, purpose, file)
    file.unlock(keys)


def _check_signature(origin: Credentials, purpose: str, file: Container) -> None:
    """Raise `NotAdmitted` unless `origin` signed the file."""
    if file.signature and not origin.secret:
        raise SecretNeeded("the island that was backed up has a secret: pass it")
    if origin.secret and not file.signature:
        raise WrongSecret("the island that was backed up has no secret: pass none")
    origin.verify_pieces(purpose, file.signature, file.signed_parts())
