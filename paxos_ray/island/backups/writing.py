"""Writes a backup of a running island. `saved_state` reads it."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path

from paxos_ray.client.client import Client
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
from paxos_ray.island.backups.local_donor import only_donor
from paxos_ray.island.backups.state_copy import Donor, with_rows
from paxos_ray.island.control import Control
from paxos_ray.island.events import tell_coordinator
from paxos_ray.local.link import LocalLink
from paxos_ray.machines.values.reprs import escaped
from paxos_ray.retry import Deadline
from paxos_ray.storage.backups.backup_file import KIND, Backup, save
from paxos_ray.storage.backups.container import Framing
from paxos_ray.storage.backups.encryption import Encryption, new_naming_key, parse_recipients
from paxos_ray.storage.backups.replacement import Replacement, delete_abandoned_drafts, locked_draft
from paxos_ray.storage.copy_totals import WrongTotals
from paxos_ray.storage.locations import is_backup_folder, new_backup_url, url_of, writing
from paxos_ray.storage.paths import PathName
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import TimedOut
from paxos_ray.wire.events import counted, event_now
from paxos_ray.wire.large_values import Content, split_key
from paxos_ray.wire.urls import redact_url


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
        warn_of_missing(text, lost, stacklevel=3)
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
    if not recipients:
        return None
    return Encryption(recipients, new_naming_key())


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

    origin = client.island, donor.republic, donor.applied
    sign = partial(client.credentials.under(donor.republic).sign, KIND.name)
    framing = Framing(encryption)
    parts = donor.parts()
    first_part = next(parts, None)
    values: dict[Content, list[str]] = {}
    with ExitStack() as retention:

        def snapshot() -> Iterator[memoryview]:
            begun = donor.snapshot(report_bytes)
            values.update(begun.values)
            retention.enter_context(retained(client, values))
            return reported(begun.pieces())

        if first_part is None:
            backup = save(path, url, origin, snapshot(), sign, framing=framing, values=values.keys)
        else:
            content = with_rows(chain([first_part], parts), snapshot, report)
            backup = save(path, url, origin, content, sign, donor.rows_until, framing, values.keys)
        replacement.reserve(values, report)
        lost = save_values(client, url, values, report, encryption)
        replacement.check_lock()
        return backup, lost
