"""`verify`: checks a backup or an archive, and reports what it can restore."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from paxos_ray.client.progress import display
from paxos_ray.island.backups.large_values import FOLDER
from paxos_ray.machines.values.checks import flag
from paxos_ray.storage.archives.layout import ArchivedSpan, folders
from paxos_ray.storage.backups.encryption import KeySources, PrivateKeys
from paxos_ray.storage.locations import reject_folder, source_of
from paxos_ray.storage.paths import PathName
from paxos_ray.storage.verification import FileChecker, check_archive_files
from paxos_ray.wire.signing import credentials_of


@dataclass(frozen=True, slots=True)
class Verification:
    """The result of `verify`.

    Attributes:
        spans: The periods whose states and logs are intact, oldest first. An intact backup has one,
            which starts and ends at the same moment.
        age: The time from the latest restorable moment to the end of the check, or None if nothing
            can be restored. It also grows while an island writes nothing.
        files: The number of files that were checked.
        ciphertext_only: How many of them were not decrypted, because no private key matched.
        problems: A message for each damaged or missing file.
        notes: Messages about what could not be checked, and about unencrypted files if
            `decrypt_with` was passed.
    """

    spans: tuple[ArchivedSpan, ...]
    age: timedelta | None
    files: int
    ciphertext_only: int
    problems: tuple[str, ...]
    notes: tuple[str, ...]

    @property
    def is_intact(self) -> bool:
        """Whether no problems were found."""
        return not self.problems

    def __bool__(self) -> bool:
        return self.is_intact


def verify(
    url: PathName,
    *,
    decrypt_with: KeySources | None = None,
    secret: str | bytes | None = None,
    progress: bool | None = None,
) -> Verification:
    """Read a backup or an archive completely, including its large values, and report any damage.

    This needs no Ray, changes nothing, and never unpickles data or runs user code. The archive may
    be in use. Damage does not raise an exception, so check the result's `is_intact`.

    Args:
        url: The path or URL of the backup or archive.
        decrypt_with: An age private key, the path of a key file, or a list of them. It counts as a
            problem if none decrypts the latest state. By default, only the ciphertext of encrypted
            files is checked.
        secret: The island's secret, to check signatures. Defaults to `PAXOS_RAY_SECRET`.
        progress: Whether to show progress on stderr. By default, shows it on a terminal.

    Raises:
        StorageError: There is no backup or archive, or the store or a key file cannot be read.
        NotAdmitted: The secret is wrong.
        InvalidArgument: An argument is invalid.
    """
    source = source_of(url)
    keys = PrivateKeys(decrypt_with)
    _ = keys.identities  # an unreadable key file must fail now, not count as damage
    credentials_of("", secret)  # validates the secret
    with display("verifying", None if progress is None else flag("progress", progress)) as report:
        checker = FileChecker(keys, secret, report)
        check = check_archive_files if folders(source) else _check_backup
        spans = check(source, checker)
    checker.check_secret()
    latest = max((span.until for span in spans), default=None)
    return Verification(
        spans=tuple(spans),
        age=None if latest is None else max(datetime.now(UTC) - latest, timedelta()),
        files=checker.file_count,
        ciphertext_only=checker.locked_count,
        problems=tuple(checker.problems),
        notes=tuple(sorted(checker.notes)),
    )


def _check_backup(url: str, checker: FileChecker) -> list[ArchivedSpan]:
    reject_folder(url)
    file = checker.check_state(url)
    checker.check_values(url + FOLDER)
    if file is None:
        return []
    checker.check_key(file)
    written_at, position = file.backup.written_at, file.backup.position
    return [
        ArchivedSpan(file.backup.island, file.republic, written_at, written_at, position, position)
    ]
