"""Checks a backup's or an archive's files without unpickling them, and finds restorable spans.

The archive may be in use, so files can be merged or expire between being listed and being read.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import partial
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.storage.archives.layout import (
    LOG,
    ArchivedSpan,
    ArchiveFile,
    ArchiveFolder,
    LogFile,
    by_span,
    files,
    folders,
    read_logs,
    states,
)
from paxos_ray.storage.archives.search import first_logs
from paxos_ray.storage.archives.values import values_in
from paxos_ray.storage.backups import value_files
from paxos_ray.storage.backups.backup_file import KIND, BackupFile
from paxos_ray.storage.backups.container import FRAME_BYTES, Container
from paxos_ray.storage.backups.encryption import Encryption, PrivateKeys
from paxos_ray.storage.backups.value_files import KEY_SUFFIX, key_file_of
from paxos_ray.storage.locations import names_in, reading
from paxos_ray.wire.errors import NotAdmitted, StorageError
from paxos_ray.wire.events import counted
from paxos_ray.wire.large_values import digest_of
from paxos_ray.wire.signing import credentials_of


class FileChecker:
    """Checks files by reading them in full.

    Damage is added to `problems`, whereas an unreachable store raises `StorageError`.
    """

    def __init__(
        self, keys: PrivateKeys, secret: str | bytes | None, report: Callable[[str], None]
    ) -> None:
        self.file_count = 0
        self.locked_count = 0
        """How many files could not be decrypted."""
        self.problems: list[str] = []
        self.notes: set[str] = set()
        self._keys = keys
        self._secret = secret
        self._report = report
        self._read_bytes = 0
        self._needed_values: set[str] = set()
        self._has_valid_signature = False
        self._signature_error: NotAdmitted | None = None

    def add_problem(self, url: str, why: str) -> None:
        """Record a problem, without the credentials in the URL."""
        self.problems.append(str(StorageError(url, why)))

    def check_state(self, url: str) -> BackupFile | None:
        """Check a backup or archived state and return the closed file if it is intact."""
        intact_file = None
        with reading(url) as path:
            _require_readable(path, url)
            with self._checking(), BackupFile(path, url) as file:
                self._check_signed_file(file, url, KIND.name)
                intact_file = file
        return intact_file

    def check_log(self, log: Container | StorageError, url: str, purpose: str) -> bool:
        """Check a result of `read_logs` and return whether it is intact."""
        problems_before = len(self.problems)
        with self._checking():
            if isinstance(log, StorageError):
                raise log
            self._check_signed_file(log, url, purpose)
        return len(self.problems) == problems_before

    def check_values(self, folder: str) -> None:
        """Check a directory's large values. Check the files that refer to them first."""
        names = set(filter(value_files.FILE_NAME.fullmatch, names_in(folder)))
        needed = self._needed_values.union(filter(None, map(key_file_of, self._needed_values)))
        for name in sorted(needed - names):
            what = "the key that names large values" if KEY_SUFFIX in name else "a large value"
            self.add_problem(folder + name, f"{what} is missing")
        encryptions: dict[str | None, Encryption] = {}
        for name in (name for name in names if name.endswith(KEY_SUFFIX)):
            with suppress(StorageError):  # reported below
                encryptions[name] = value_files.read_naming_key(folder + name, self._keys)
        for name in sorted(names):
            try:
                with reading(folder + name) as path:
                    _require_readable(path, folder + name)
                    with self._checking():
                        self._check_value(path, folder, name, encryptions.get(key_file_of(name)))
            except StorageError:
                if name in names_in(folder):  # otherwise it expired in the meantime
                    raise

    def check_key(self, latest: BackupFile) -> None:
        """Check that one of the private keys, if any were given, fits the latest state."""
        if self._keys.identities:
            try:
                latest.unlock(self._keys)
            except StorageError as error:
                self.problems.append(str(error))

    def check_secret(self) -> None:
        """Raise `NotAdmitted` if no signature was valid: the secret is wrong, not the files."""
        if self._signature_error is not None and not self._has_valid_signature:
            raise self._signature_error

    @contextmanager
    def _checking(self) -> Iterator[None]:
        self.file_count += 1
        try:
            yield
        except StorageError as error:
            self.problems.append(str(error))

    def _check_signed_file(self, file: Container, url: str, purpose: str) -> None:
        self._check_signature(file, url, purpose)
        deque(self._parts(file), maxlen=0)
        self._needed_values.update(file.value_names)
        if self._keys.identities and not file.recipients:
            self.notes.add(
                "A private key was given, but the data is not encrypted. To encrypt new backups "
                "and archives, pass encrypt_to (--encrypt-to)."
            )
        if not file.is_framed:
            self.notes.add(
                "Files in the formats of release 0.15 and earlier do not list their large values, "
                "so a missing value cannot be detected."
            )

    def _check_signature(self, file: Container, url: str, purpose: str) -> None:
        credentials = credentials_of(str(file.about.get("island")), self._secret)
        is_signed = bool(file.signature)
        if not credentials.secret:
            if is_signed:
                self.notes.add("Signatures were not checked, because no secret was given.")
            return
        if not is_signed:
            raise StorageError(url, "it is not signed. If the island has no secret, pass none")
        origin = credentials.under(str(file.about.get("republic")))
        try:
            origin.verify_pieces(purpose, file.signature, file.signed_parts())
        except NotAdmitted as error:
            self._signature_error = error
            raise StorageError(url, "its signature does not match the secret") from None
        self._has_valid_signature = True

    def _check_value(
        self, path: Path, folder: str, name: str, encryption: Encryption | None
    ) -> None:
        if key_file_of(name) is None and not name.endswith(KEY_SUFFIX):
            with path.open("rb") as plain:
                parts = iter(partial(plain.read, FRAME_BYTES), b"")
                is_intact = digest_of(self._counted(parts)) == name
        else:
            with Container(path, folder + name, value_files.KIND) as file:
                if name.endswith(KEY_SUFFIX) and file.content_bytes > value_files.MAX_KEY_BYTES:
                    file.fail()
                digest = digest_of(self._parts(file))
            is_intact = encryption is None or encryption.value_name(digest) == name
        if not is_intact:
            raise StorageError(folder + name, "the large value is damaged")

    def _parts(self, file: Container) -> Iterator[bytes]:
        """Yield the plaintext if a key matches, or the ciphertext otherwise."""
        if self._keys.can_decrypt(file.recipients):
            file.unlock(self._keys)
            return self._counted(file.content())
        self.locked_count += 1
        self.notes.add(
            f"Only the ciphertext was checked for the files encrypted to "
            f"{', '.join(file.recipients)}. To check that they can be decrypted, pass the private "
            "key as decrypt_with (--decrypt-with)."
        )
        return self._counted(file.stored_parts())

    def _counted(self, parts: Iterable[bytes]) -> Iterator[bytes]:
        for part in parts:
            self._read_bytes += len(part)
            self._report(f"{counted(self.file_count, 'file')}, {self._read_bytes / 1e6:,.0f} MB")
            yield part


def _require_readable(path: Path, url: str) -> None:
    """Raise `StorageError` if a file cannot be opened, which does not prove damage."""
    try:
        path.open("rb").close()
    except OSError as error:
        raise StorageError(url, f"the file cannot be read: {error.strerror}") from None


class _LogRange(NamedTuple):
    """A range of intact entries after position `after`, up to `last` at time `until`.

    `launch` identifies the island launch that wrote them.
    """

    after: Position
    last: Position
    until: datetime
    launch: str


def check_archive_files(url: str, checker: FileChecker) -> list[ArchivedSpan]:
    """Check the whole archive and return its restorable spans, oldest first."""
    checks = [_FolderCheck(folder, checker) for folder in folders(url)]
    spans = [span for check in checks for span in check.run()]
    checker.check_values(values_in(url))
    for check in reversed(checks):
        for file in check.unreachable_logs[:1]:
            checker.add_problem(
                file.url, "the state that this log continues is missing or still being written"
            )
        if check.latest_state is not None:
            checker.check_key(check.latest_state)
            break
    if not spans and not checker.problems:
        checker.add_problem(url, "the archive contains no state, so nothing can be restored")
    return spans


class _FolderCheck:
    """Checks one island's directory."""

    def __init__(self, folder: ArchiveFolder, checker: FileChecker) -> None:
        self.latest_state: BackupFile | None = None
        self.unreachable_logs: list[ArchiveFile] = []
        """Logs without a state that continue past the last restorable position."""
        self._folder = folder
        self._checker = checker
        self._intact_states: list[ArchiveFile] = []
        self._ranges: dict[str, list[_LogRange]] = {}  # keyed by span ID
        self._incomplete_spans: set[str] = set()  # a known cause explains their gaps

    def run(self) -> list[ArchivedSpan]:
        """Read all files and return the restorable spans."""
        listed = files(self._folder)
        if any(file.missing for file in listed):  # a listing is not atomic
            listed = files(self._folder)
        for file in sorted(listed, key=lambda file: file.at):
            try:
                self._check(file)
            except StorageError:
                if any(other.url == file.url for other in files(self._folder)):
                    raise
                self._incomplete_spans.add(file.span)  # the file expired
        self._check_one_history(listed)
        with_states = by_span(listed)
        spans = [span for span_id in with_states for span in self._restorable(span_id)]
        self.unreachable_logs = [
            file
            for file in listed
            if file.span not in with_states and all(file.position >= span.last for span in spans)
        ]
        return sorted(spans, key=lambda span: (span.first, span.since))

    def _check(self, file: ArchiveFile) -> None:
        if file.kind != LOG:
            if (state := self._checker.check_state(file.url)) is not None:
                self._intact_states.append(file)
                self.latest_state = state
            return
        for _, log in read_logs([file]):
            is_intact = self._checker.check_log(log, file.url, LOG)
            if not is_intact or not isinstance(log, LogFile):
                self._incomplete_spans.add(file.span)
                return
            log_range = _LogRange(file.position, *log.times[-1], file.launch)
            self._ranges.setdefault(file.span, []).append(log_range)

    def _check_one_history(self, listed: list[ArchiveFile]) -> None:
        """Report a server that kept applying entries after a copy of its files started.

        An upload that merely arrived late contains only entries from before the copy started.
        """
        ends: dict[str, _LogRange] = {}  # keyed by launch
        for log in sorted(chain.from_iterable(self._ranges.values()), key=lambda log: log.last):
            ends[log.launch] = log
        starts = first_logs(listed)
        for end in ends.values():
            later_starts = (start for start in starts if start.launch > end.launch)
            if any(start.position < end.last and start.at < end.until for start in later_starts):
                self._checker.add_problem(
                    self._folder.url,
                    "it contains two histories, because a server kept running after a copy of its "
                    "files was started. A restore follows the copy. To see the original's writes, "
                    f"restore with at='{end.last}' (--at {end.last}). Stop one server, and start "
                    "the other with a new archive",
                )

    def _restorable(self, span_id: str) -> Iterator[ArchivedSpan]:
        """Follow the log from each intact state not reachable from an earlier one."""
        folder = self._folder
        ranges = sorted(self._ranges.get(span_id, ()))
        last: Position | None = None
        for state in states(file for file in self._intact_states if file.span == span_id):
            if last is not None and state.position <= last:
                continue
            last, until = state.position, state.at
            for log in ranges:
                if log.after > last:
                    if span_id not in self._incomplete_spans:
                        why = f"no file contains the entries between {last} and {log.after}"
                        self._checker.add_problem(folder.url, why)
                    break
                last, until = max((last, until), (log.last, log.until))
            until = max(until, state.at)
            yield ArchivedSpan(
                folder.island, folder.republic, state.at, until, state.position, last
            )
