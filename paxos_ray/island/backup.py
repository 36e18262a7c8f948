"""Writes a backup of a running island, and reads one for a new island."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from datetime import datetime
from functools import partial
from pathlib import Path

from ray.exceptions import RayError

from paxos_ray.citizen.snapshot_pieces import Reader, Writer, in_store
from paxos_ray.client.client import Client
from paxos_ray.client.link import CallFailed
from paxos_ray.coordinator.members import Member, look_up
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.core.retirement import EPOCH, next_epoch
from paxos_ray.handles.large_map import mentioned
from paxos_ray.handles.objects import listed
from paxos_ray.island.control import AGAIN_S, Control, display
from paxos_ray.island.large_values import save_values
from paxos_ray.island.state_copy import PATIENCE_S, copy_state
from paxos_ray.storage.archive import LOG, find, folders, following
from paxos_ray.storage.backup import KIND, Backup, BackupFile, save
from paxos_ray.storage.container import Container
from paxos_ray.storage.places import named, reading, url_of, writing
from paxos_ray.wire.errors import SecretNeeded, StorageError, TimedOut, WrongSecret
from paxos_ray.wire.reports import Holdings, Inheritance
from paxos_ray.wire.signing import Credentials, credentials_of


def write(client: Client, target: str | Path, timeout_s: float, progress: bool | None) -> Backup:
    """See `Island.backup`."""
    name, url = client.island, named(url_of(target), client.island)
    deadline = time.monotonic() + timeout_s
    listed(client)  # all that was acknowledged before this call has an earlier position
    least, values = client.seen or NOTHING, mentioned(client)
    shown = sys.stderr.isatty() if progress is None else progress
    with writing(url) as path, display(f"backup of island {name!r}", shown) as tell:
        while True:
            donor, said = _donor(client, least, deadline)
            try:
                made = _write(path, url, client, donor, said, tell)
                save_values(client, url, values, tell)
                return made
            except (CallFailed, RayError, TimedOut) as error:  # it has ended meanwhile
                if time.monotonic() > deadline:
                    why = type(error).__name__
                    raise TimedOut(f"island {name!r} does not send its state ({why})") from None


def _donor(client: Client, least: Position, deadline: float) -> tuple[Member, Holdings]:
    """A citizen with the state at the position `least` or later, and what it says of itself: the
    leader only if there is no other. Raises `TimedOut`."""
    control = Control(client)
    while True:
        government = control.progress(deadline).government
        ready = [] if government is None else list(government.acclimated)
        if government is not None and government.leader in ready:
            ready.remove(government.leader)
            ready.append(government.leader)
        for id in ready:
            member = look_up(client.island, id, client.credentials)
            try:
                said = member and member.citizen.testify.remote(None).get(PATIENCE_S)
            except CallFailed:
                continue
            if member and said and said.has_state and said.applied >= least:
                return member, said
        if time.monotonic() > deadline:
            raise TimedOut(f"island {client.island!r}: no citizen answers that has the whole state")
        time.sleep(AGAIN_S)


def _write(
    path: Path,
    url: str,
    client: Client,
    donor: Member,
    said: Holdings,
    tell: Callable[[str], None],
) -> Backup:
    def copied(size: int) -> None:
        tell(f"{size / 1e6:,.0f} MB copied")

    credentials = client.credentials.under(said.identity.republic)
    copy = Reader(copy_state(donor, said.in_pieces, copied), credentials)
    origin = client.island, said.identity.republic, said.applied
    return save(path, url, origin, copy.pieces, lambda text: credentials.sign(KIND.what, text))


def read(
    source: str | Path,
    at: datetime | Position | None,
    secret: str | bytes | None,
    credentials: Credentials,
) -> Inheritance:
    """What the first citizen of a new island starts with: the state in the backup `source`, or in
    an archive as of the moment `at`, signed with the `credentials` of that island. `secret` is that
    of both islands.

    Raises `StorageError`, `NotAdmitted`, `InvalidArgument`."""
    url = url_of(source)
    is_archive = bool(folders(url))
    if not is_archive and Path(url).is_dir():
        raise StorageError(url, "there is no archive in this folder")
    if not is_archive and at is not None:
        raise StorageError(url, "there is no archive, and a backup has one state: leave `at` out")
    moment = find(url, at) if is_archive else None
    url = url if moment is None else moment.state.url
    with reading(url) as path, BackupFile(path, url) as file:
        origin = credentials_of(file.backup.island, secret).under(file.republic)
        _check(origin, KIND.what, file)
        copy = Writer(credentials)
        for part in file.content():
            copy.write(part)
        copy.finish()
        top, last = file.backup.position, file.backup.position.government
    entries: list[Entry] = []
    if moment is not None:
        entries, last = following(moment, partial(_check, origin, LOG)), moment.number
        top = entries[-1].position if entries else top
    # There may have been elections since.
    number = next_epoch([last, top.government]) + EPOCH
    return Inheritance(in_store(copy.followed_by(tuple(entries))), (), number, top)


def _check(origin: Credentials, purpose: str, file: Container) -> None:
    """Check that the file is signed with these credentials. Raises `NotAdmitted`, `StorageError`
    if it is not."""
    signed = file.proof != file.text
    if signed and not origin.secret:
        raise SecretNeeded("the island that was backed up has a secret: pass it")
    if origin.secret and not signed:
        raise WrongSecret("the island that was backed up has no secret: pass none")
    if origin.verify(purpose, file.proof) != file.text:
        file.fail()
