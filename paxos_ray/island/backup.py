"""Writes a backup of a running island, and reads one for a new island."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from dataclasses import replace
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

from ray.exceptions import RayError

from paxos_ray.citizen.snapshots.chunks import SnapshotReader, SnapshotWriter, in_store
from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.relaying.members import Member, look_up
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.core.retirement import EPOCH, next_epoch
from paxos_ray.handles.large_map import referenced_values
from paxos_ray.handles.map import Map
from paxos_ray.handles.objects import list_objects
from paxos_ray.island.control import AGAIN_S, Control, display
from paxos_ray.island.large_values import FOLDER, retained, save_values, warn_of_missing
from paxos_ray.island.state_copy import PATIENCE_S, copy_state, fetch_state
from paxos_ray.storage.archive import LOG, folders
from paxos_ray.storage.archive_search import find_restore_point, read_log_after
from paxos_ray.storage.archive_values import values_in
from paxos_ray.storage.backup import KIND, Backup, BackupFile, save
from paxos_ray.storage.container import Container
from paxos_ray.storage.locations import named, reading, url_of, writing
from paxos_ray.storage.paths import PathName
from paxos_ray.wire.errors import SecretNeeded, StorageError, TimedOut, UpgradeNeeded, WrongSecret
from paxos_ray.wire.large_values import REFERENCES_MAP, Content, by_content, split_key
from paxos_ray.wire.reports import Holdings, InitialState
from paxos_ray.wire.signing import Credentials, credentials_of
from paxos_ray.wire.urls import redact_url

_NAMES_VALUES = 8  # citizens that know this feature level can `freeze` with mentions
_ATTEMPTS = 5  # to copy the state of an earlier release while no large map changes


def write(client: Client, target: PathName, timeout_s: float, progress: bool | None) -> Backup:
    """See `Island.backup`."""
    name, url = client.island, named(url_of(target), client.island)
    deadline = time.monotonic() + timeout_s
    shown = sys.stderr.isatty() if progress is None else progress
    with writing(url) as path, display(f"backup of island {name!r}", shown) as tell:
        while True:
            list_objects(
                client
            )  # all that was acknowledged before this call has an earlier position
            donor, said = _donor(client, client.seen or NOTHING, deadline)
            try:
                made, lost = _write(path, url, client, donor, said, tell)
                break
            except (CallFailed, RayError, TimedOut) as error:  # it has ended meanwhile
                if time.monotonic() > deadline:
                    why = error if isinstance(error, TimedOut) else type(error).__name__
                    raise TimedOut(f"island {name!r} does not send its state ({why})") from None
    if lost:
        text = f"the backup {redact_url(url)} lacks large values that island {name!r} has lost"
        warn_of_missing(text, lost, stacklevel=3)
    return replace(made, lost_values=tuple(map(split_key, lost)))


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
) -> tuple[Backup, list[str]]:
    """Write the file and the large values. Also returns the keys whose values are lost."""

    def copied(size: int) -> None:
        tell(f"{size / 1e6:,.0f} MB copied")

    credentials = client.credentials.under(said.identity.republic)
    origin = client.island, said.identity.republic, said.applied
    await_pieces, values = _freeze(client, donor, said, copied)
    with retained(client, values):
        copy = SnapshotReader(await_pieces(), credentials)
        made = save(path, url, origin, copy.pieces, partial(credentials.sign, KIND.what))
        return made, save_values(client, url, values, tell)


def _freeze(
    client: Client, donor: Member, said: Holdings, copied: Callable[[int], None]
) -> tuple[Callable[[], list[Any]], dict[Content, list[str]]]:
    """Have the donor copy its state. Returns a function that waits for the pieces of the copy, and
    the large values that the copy mentions. Raises `UpgradeNeeded`."""
    if donor.citizen.introduce.remote(None).get(PATIENCE_S).level >= _NAMES_VALUES:
        number, mentions = donor.citizen.freeze.remote(True, True).get(PATIENCE_S)
        return partial(fetch_state, donor, number, copied), by_content(mentions)
    # A citizen of an earlier release cannot name the values of its copy. The island's present
    # values are those, if no key changes meanwhile.
    keys = Map(client, REFERENCES_MAP)
    for _ in range(_ATTEMPTS):
        revision, values = keys.revision(), referenced_values(client)
        least, deadline = client.seen or NOTHING, time.monotonic() + PATIENCE_S
        while donor.citizen.testify.remote(None).get(PATIENCE_S).applied < least:
            if time.monotonic() > deadline:
                raise TimedOut(f"{donor.id} lags behind")
            time.sleep(AGAIN_S)
        pieces = copy_state(donor, said.in_pieces, copied)
        if keys.revision() == revision:
            return pieces.copy, values
    raise UpgradeNeeded(
        f"island {client.island!r} was launched by an earlier release, and cannot be backed up "
        "while its large maps change: pause those writes, or upgrade it with `paxos-ray renew`"
    )


def read(
    source: PathName,
    at: datetime | Position | None,
    secret: str | bytes | None,
    credentials: Credentials,
) -> tuple[InitialState, str]:
    """What the first citizen of a new island starts with: the state in the backup `source`, or in
    an archive as of the moment `at`, signed with the `credentials` of that island. `secret` is that
    of both islands. Also returns the URL of the folder with the large values.

    Raises `StorageError`, `NotAdmitted`, `InvalidArgument`."""
    url = url_of(source)
    is_archive = bool(folders(url))
    if not is_archive and Path(url).is_dir():
        raise StorageError(url, "there is no archive in this folder")
    if not is_archive and at is not None:
        raise StorageError(url, "there is no archive, and a backup has one state: leave `at` out")
    moment = find_restore_point(url, at) if is_archive else None
    url, values = (url, url + FOLDER) if moment is None else (moment.state.url, values_in(url))
    with reading(url) as path, BackupFile(path, url) as file:
        origin = credentials_of(file.backup.island, secret).under(file.republic)
        _check(origin, KIND.what, file)
        copy = SnapshotWriter(credentials)
        for part in file.content():
            copy.write(part)
        copy.finish()
        top, last = file.backup.position, file.backup.position.government
    entries: list[Entry] = []
    outcomes = None
    if moment is not None:
        entries, outcomes = read_log_after(moment, partial(_check, origin, LOG))
        last = moment.number
        top = entries[-1].position if entries else top
    # There may have been elections since.
    number = next_epoch([last, top.government]) + EPOCH
    state = in_store(copy.followed_by(tuple(entries)))
    return InitialState(state, (), number, top, outcomes, restoring=True), values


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
