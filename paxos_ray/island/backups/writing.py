"""Writes a backup of a running island. `saved_state` reads it."""

import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, Protocol

from paxos_ray.citizen.snapshots.chunks import SnapshotReader
from paxos_ray.citizen.snapshots.rows import Frozen, await_erasures
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.client.progress import display
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.handles.objects import list_objects
from paxos_ray.island.backups.large_values import (
    FOLDER,
    deleting_values_on_error,
    keeping_freed_packs,
    retained,
    save_values,
    warn_of_missing,
)
from paxos_ray.island.backups.state_copy import with_rows
from paxos_ray.island.control import Control
from paxos_ray.island.events import tell_coordinator
from paxos_ray.local.link import LocalLink
from paxos_ray.local.server import settle
from paxos_ray.machines.values.reprs import escaped
from paxos_ray.retry import Deadline
from paxos_ray.storage.backups.backup_file import KIND, Backup, save
from paxos_ray.storage.backups.container import Framing
from paxos_ray.storage.backups.encryption import Encryption, new_naming_key, parse_recipients
from paxos_ray.storage.backups.replacement import Replacement, delete_abandoned_drafts, locked_draft
from paxos_ray.storage.copy_totals import WrongTotals
from paxos_ray.storage.locations import is_backup_folder, new_backup_url, url_of, writing
from paxos_ray.storage.paths import PathName
from paxos_ray.storage.state_copy import CopyPart, CopyPosition, part_of
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import StorageError, TimedOut
from paxos_ray.wire.events import counted, event_now
from paxos_ray.wire.large_values import Content, by_content, split_key
from paxos_ray.wire.requests import FetchSnapshot, FetchStreamed, ReadRows, Request, RowsAnswer
from paxos_ray.wire.urls import redact_url

_POLL_INTERVAL_S = 0.005


class Donor(Protocol):
    """The citizen that supplies a backup's state. `applied` is its log position."""

    id: str
    republic: str
    applied: Position

    def parts(self) -> Iterator[CopyPart]:
        """Yield the parts of the donor's state file, if it has one."""

    @property
    def frozen(self) -> Frozen:
        """The snapshot that completes `parts`. Its position is valid only if there were parts."""

    def pieces(self, report_bytes: Callable[[int], None]) -> Iterator[memoryview]:
        """Wait for the pieces of that snapshot."""


class LocalDonor:
    """The `Donor` of an embedded island, which copies the state by calling its server.

    Pieces are plain bytes. A large snapshot is fetched while it is still being written.
    """

    frozen: Frozen

    def __init__(self, client: Client, id: str, republic: str, applied: Position) -> None:
        self.id = id
        self.republic = republic
        self.applied = applied
        self._client = client

    def parts(self) -> Iterator[CopyPart]:
        """See `Donor.parts`."""
        await_erasures(self._request)
        pending = self._read_rows(CopyPosition())
        while "part" in (answer := _result(pending)):
            part = part_of(answer["part"])
            pending = self._read_rows(part.after)  # prefetch while this part is compressed
            yield part
        self.frozen = Frozen(*answer["snapshot"])

    def pieces(self, report_bytes: Callable[[int], None]) -> Iterator[memoryview]:
        """See `Donor.pieces`."""

        def fetch(key: int, first: int) -> list[Any] | None:
            return self._request(FetchStreamed(key=key, first=first))

        request = FetchSnapshot(number=self.frozen.number)
        while isinstance(answer := self._request(request), int):
            report_bytes(answer)
            time.sleep(_POLL_INTERVAL_S)
        credentials = self._client.credentials.under(self.republic)
        return SnapshotReader(answer, credentials, fetch=fetch).pieces

    def _read_rows(self, position: CopyPosition) -> Future[RowsAnswer]:
        return self._send(ReadRows(position=(*position,), with_references=True, streamed=True))

    def _request[A](self, request: Request[A]) -> A:
        return _result(self._send(request))

    def _send[A](self, request: Request[A]) -> Future[A]:
        self._client.check()
        # Send from another thread, so that Ctrl-C cannot interrupt the state copy.
        answer: Future[A] = Future()
        ask = self._client.coordinator.ask
        shared_loop().call_soon_threadsafe(request.send, ask, partial(settle, answer))
        return answer


def _result[A](answer: Future[A]) -> A:
    try:
        return answer.result()
    except LookupError:
        raise TimedOut("its snapshot has failed or expired") from None


def only_donor(
    client: Client, min_position: Position, deadline: Deadline, damaged: dict[str, str]
) -> LocalDonor:
    """Return an embedded island's only citizen as the donor.

    It has applied everything that its clients have seen. Raises `StorageError` if it is listed in
    `damaged`.
    """
    if damaged:
        raise StorageError(f"island {client.island!r}", "; ".join(damaged.values()))
    progress = Control(client).progress(deadline)
    return LocalDonor(client, progress.living[0], progress.republic, min_position)


def write_backup(
    client: Client,
    target: PathName,
    timeout_s: float,
    progress: bool | None,
    encrypt_to: object = None,
) -> Backup:
    """Implement `Island.backup`."""
    name = client.island
    location = url_of(target)
    url = new_backup_url(location, name)
    encryption = _encryption_for(client, encrypt_to, Deadline(timeout_s))
    delete_abandoned_drafts(url, is_backup_folder(location))
    with Replacement(url + FOLDER, encryption, is_backup_folder(location)) as replacement:
        backup, lost = _write_with_retries(
            client, url, timeout_s, progress, encryption, replacement
        )
        replacement.delete_unused(has_lost_values=bool(lost))
    title = f"A backup of {backup.size:,} bytes was written to {redact_url(url)}."
    detail = f"It is missing {counted(len(lost), 'lost large value')}." if lost else ""
    text = f"{title} {detail}".rstrip()
    event = event_now("backup", "warning" if lost else "info", text, title=title, detail=detail)
    tell_coordinator(Control(client), event)
    if lost:
        text = f"the backup {redact_url(url)} is missing large values that island {name!r} has lost"
        warn_of_missing(text, lost)
    return replace(backup, lost_values=tuple(map(split_key, lost)))


def _write_with_retries(
    client: Client,
    url: str,
    timeout_s: float,
    progress: bool | None,
    encryption: Encryption | None,
    replacement: Replacement,
) -> tuple[Backup, list[str]]:
    """Write the backup, starting over with another citizen if the donor fails.

    Returns the backup and the keys whose values are lost.
    """
    name = client.island
    deadline = Deadline(timeout_s)
    find_donor: Callable[[Client, Position, Deadline, dict[str, str]], Donor]
    failures: tuple[type[Exception], ...] = CallFailed, TimedOut
    if isinstance(client.link, LocalLink):
        find_donor = only_donor
    else:
        from paxos_ray.island.backups import donors

        find_donor = donors.find_donor
        failures += donors.FAILURES
    with (
        ExitStack() as locks,  # released only after the draft is renamed or uploaded
        writing(url) as path,
        deleting_values_on_error(url, encryption),
        display(f"backup of island {name!r}", progress) as report,
    ):
        locks.enter_context(locked_draft(path))
        most_bytes = 0
        damaged: dict[str, str] = {}

        def on_progress(text: str) -> None:
            """Report progress, and reset the timeout if no earlier attempt got this far."""
            nonlocal most_bytes
            report(text)
            if path.exists() and (size := path.stat().st_size) > most_bytes:
                most_bytes, deadline.at = size, Deadline(timeout_s).at

        while True:
            locks.enter_context(keeping_freed_packs(client))
            list_objects(client)  # a read, after which `seen` is past all acknowledged writes
            donor = find_donor(client, client.seen or NOTHING, deadline, damaged)
            try:
                return _write_files(path, url, client, donor, on_progress, encryption, replacement)
            except WrongTotals as error:
                damaged[donor.id] = f"the state file of {donor.id} is damaged: {error.why}"
                log.warning(
                    "the backup needs another citizen, since %s", escaped(damaged[donor.id])
                )
                most_bytes = 0
                deadline.at = Deadline(timeout_s).at
            except failures as error:  # the donor has died
                if deadline.expired:
                    reason = error if isinstance(error, TimedOut) else type(error).__name__
                    raise TimedOut(f"island {name!r} did not send its state ({reason})") from None


def _encryption_for(client: Client, encrypt_to: object, deadline: Deadline) -> Encryption | None:
    """Return the encryption for a new backup, defaulting to the island's keys."""
    recipients = parse_recipients(encrypt_to)
    if not recipients:
        recipients = Control(client).progress(deadline).settings.encrypt_to
    return Encryption(recipients, new_naming_key()) if recipients else None


def _write_files(
    path: Path,
    url: str,
    client: Client,
    donor: Donor,
    report: Callable[[str], None],
    encryption: Encryption | None,
    replacement: Replacement,
) -> tuple[Backup, list[str]]:
    """Write the file and large values. Returns the backup and the keys of lost values."""

    def report_bytes(size: int) -> None:
        report(f"{size / 1e6:,.0f} MB copied")

    def reported(pieces: Iterable[memoryview]) -> Iterator[memoryview]:
        size = 0
        for piece in pieces:
            yield piece
            size += len(piece)
            report(f"{size / 1e6:,.0f} MB written")

    def rows_until() -> Position:
        return Position(*donor.frozen.position)

    origin = client.island, donor.republic, donor.applied
    sign = partial(client.credentials.under(donor.republic).sign, KIND.name)
    framing = Framing(encryption)
    parts = donor.parts()
    first_part = next(parts, None)
    values: dict[Content, list[str]] = {}
    with ExitStack() as retention:

        def snapshot() -> Iterator[memoryview]:
            values.update(by_content(donor.frozen.references))
            retention.enter_context(retained(client, values))
            return reported(donor.pieces(report_bytes))

        if first_part is None:
            backup = save(path, url, origin, snapshot(), sign, framing=framing, values=values.keys)
        else:
            content = with_rows(chain([first_part], parts), snapshot, report)
            backup = save(path, url, origin, content, sign, rows_until, framing, values.keys)
        replacement.reserve(values, report)
        lost = save_values(client, url, values, report, encryption)
        replacement.check_lock()
        return replace(backup, values_size=sum(each.size for each in values)), lost
