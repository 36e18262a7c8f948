"""Restores an island: reads a backup or an archive, and starts the first citizen with its state.

The island gets its coordinator, and so its clients, only when that citizen has the state and all
large values, and has stored them. A restore that is interrupted before that leaves a mark on the
nodes, and perhaps that citizen and its file. None of these contains an acknowledged write, so the
next restore replaces them."""

from __future__ import annotations

import contextlib
import sys
import warnings
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from functools import partial
from itertools import chain, takewhile
from pathlib import Path
from typing import Any, NamedTuple

import ray

from paxos_ray.citizen.snapshots.chunks import SnapshotWriter, in_store
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.membership.disks import check_room
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.coordinator.membership.stored_files import (
    list_files,
    run_on_nodes,
)
from paxos_ray.coordinator.relaying.members import Member, find
from paxos_ray.core.log import ENTRY_HEFT, Entry, heft
from paxos_ray.core.position import Position
from paxos_ray.core.retirement import EPOCH, next_epoch
from paxos_ray.island.conveyor import UNDERWAY_BYTES
from paxos_ray.island.large_values import (
    FOLDER,
    stored_values,
)
from paxos_ray.island.recovery import marker
from paxos_ray.island.restart import await_names_released, list_unused_files
from paxos_ray.island.state_copy import ANSWER_TIMEOUT_S
from paxos_ray.machines.classes.recorded_failures import FailedCalls
from paxos_ray.storage.archive import LOG, folders
from paxos_ray.storage.archive_search import collected, entries_after, find_restore_point
from paxos_ray.storage.archive_values import values_in
from paxos_ray.storage.backup import KIND, BackupFile
from paxos_ray.storage.container import Container
from paxos_ray.storage.directory import delete_lock, delete_unfinished, mark_restore
from paxos_ray.storage.inventory import is_unfinished
from paxos_ray.storage.locations import reading, url_of
from paxos_ray.storage.paths import PathName
from paxos_ray.storage.state_copy import CopyProgress
from paxos_ray.transport.ray_calls import names
from paxos_ray.wire.codec import seal
from paxos_ray.wire.errors import (
    NotAdmitted,
    SecretNeeded,
    StorageError,
    TimedOut,
    TimersPending,
    UpgradeNeeded,
    WrongSecret,
    error_line,
)
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.reports import CitizenReport, Holdings, InitialState
from paxos_ray.wire.settings import CITIZEN, RECOVERY, Settings
from paxos_ray.wire.signing import Credentials, credentials_of

_BATCH_BYTES = 8 << 20  # of the log; the citizen writes its changed rows after each
_MAX_NAMED = 5  # objects in a warning


class SavedState(NamedTuple):
    """The `initial` state of a first citizen, and the URL of the `folder` with its large values.
    If it `has_rows`, its snapshot is empty, and it needs this `content` instead."""

    initial: InitialState
    folder: str
    content: Iterable[bytes] = ()


@contextlib.contextmanager
def saved_state(
    source: PathName,
    at: datetime | Position | None,
    secret: str | bytes | None,
    credentials: Credentials,
    report: Callable[[str], None],
) -> Iterator[SavedState]:
    """A context with the state in the backup `source`, or in an archive as of the moment `at`. It
    is signed with the `credentials` of the new island. `secret` is that of both islands.

    Raises `StorageError`, `NotAdmitted`, `InvalidArgument`."""
    url = url_of(source)
    is_archive = bool(folders(url))
    if not is_archive and Path(url).is_dir():
        raise StorageError(url, "there is no archive in this folder")
    if not is_archive and at is not None:
        raise StorageError(
            url, "this is a backup, which has only one state, not an archive: leave `at` out"
        )
    point = find_restore_point(url, at) if is_archive else None
    url, values_folder = (url, url + FOLDER) if point is None else (point.state.url, values_in(url))
    with reading(url) as path, BackupFile(path, url) as file:
        origin = credentials_of(file.backup.island, secret).under(file.republic)
        _check_signature(origin, KIND.name, file)

        def following() -> Iterator[tuple[Entry, FailedCalls | None]]:
            check = partial(_check_signature, origin, LOG)
            return iter(()) if point is None else entries_after(point, check)

        def initial(snapshot: list[Any], top: Position) -> InitialState:
            last = file.backup.position.government if point is None else point.number
            number = next_epoch([last, top.government]) + EPOCH  # there may have been elections
            return InitialState(snapshot, (), number, top, restoring=True, has_rows=file.has_rows)

        top = file.backup.position
        if file.has_rows:
            # The citizen uses each part at once, so all must be known to be intact before.
            deque(_reported(file, "checked", report), maxlen=0)
            top = max((entry.position for entry, _ in following()), default=top)
            batches = _in_batches(
                takewhile(lambda each: each[0].position <= top, following()), report
            )
            content = chain(_reported(file, "copied", report, UNDERWAY_BYTES), batches)
            yield SavedState(initial([], top), values_folder, content)
            return
        snapshot = SnapshotWriter(credentials)
        for part in _reported(file, "read", report):
            snapshot.write(part)
        snapshot.finish()
        entries, outcomes = collected(following())
        pieces = in_store(snapshot.followed_by(tuple(entries)))
        state = initial(pieces, entries[-1].position if entries else top)
        del entries
        yield SavedState(state._replace(outcomes=outcomes or None), values_folder)


def _reported(
    file: BackupFile, done: str, report: Callable[[str], None], underway_bytes: int = 0
) -> Iterator[bytes]:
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
    """Sealed pairs of some entries and their outcomes."""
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
    report("the first citizen stores the rest of the state")


def _check_signature(origin: Credentials, purpose: str, file: Container) -> None:
    """Raise `NotAdmitted` or `StorageError` unless the file is signed with the credentials
    `origin`."""
    signed = file.proof != file.text
    if signed and not origin.secret:
        raise SecretNeeded("the island that was backed up has a secret: pass it")
    if origin.secret and not signed:
        raise WrongSecret("the island that was backed up has no secret: pass none")
    if origin.verify(purpose, file.proof) != file.text:
        file.fail()


@contextlib.contextmanager
def marked_unfinished(name: str, settings: Settings, shared: bool) -> Iterator[None]:
    """A context in which the island's directory is marked as that of an unfinished restore. An
    error undoes all changes to it. Raises `StorageError` if an island is stored there."""
    directory = settings.storage
    if directory is None:
        yield
        return
    files = list_unused_files(name, settings, shared)
    if files and not is_unfinished(files):
        raise StorageError(
            directory,
            f"an island named {name!r} is stored there already: launch it without a backup, or "
            "delete it first with `paxos-ray storage erase`",
        )
    run_on_nodes(mark_restore, directory, True, needs=Needs.of_citizen(settings))
    run_on_nodes(delete_unfinished, [file.path for file in files])
    try:
        yield
    except Exception:
        with contextlib.suppress(Exception):  # then the mark stays
            leftovers = list_files(directory)[1]
            if is_unfinished(leftovers):
                run_on_nodes(delete_unfinished, [file.path for file in leftovers])
                run_on_nodes(delete_lock, directory)
            if not files:
                run_on_nodes(mark_restore, directory, False)
        raise
    run_on_nodes(mark_restore, directory, False)


def finish(name: str, first: Member, folder: str, hold: bool | None) -> list[Content]:
    """Give the first citizen the large values in `folder`, and have it store its state. Returns
    the values that it got. `hold` is as for `restore`. Raises `StorageError`, `UpgradeNeeded`,
    `TimedOut`."""
    sent = []
    try:
        _check_hold(name, first.citizen.testify.remote(None).get(), hold)
        _, contents, keys = first.citizen.lacking_values.remote(sys.maxsize).get()
        lacking = {
            Content(*fields): own_keys for fields, own_keys in zip(contents, keys, strict=True)
        }
        for value in stored_values(name, folder, lacking):
            for number, piece in enumerate(value.pieces()):
                first.keep_piece(tuple(value.content), number, piece).get()
            sent.append(value.content)
        first.citizen.finish_restore.remote().get()
    except CallFailed as error:
        raise _first_ended(name, error) from None
    return sent


def check_room_for_others(name: str, first: Member, settings: Settings, citizens: int) -> None:
    """Raise `ClusterTooSmall` unless all citizens can have files as large as those of the first.
    Call it before `finish`, while the restore can still be undone. Raises `TimedOut`."""
    if settings.storage is None or citizens == 1:
        return
    try:
        report: CitizenReport = first.citizen.portray.remote(False).get()
    except CallFailed as error:
        raise _first_ended(name, error) from None
    check_room(settings, report.storage_bytes or 0, citizens - 1)


def _first_ended(name: str, error: CallFailed) -> TimedOut:
    return TimedOut(f"island {name!r}: its first citizen ended: {error_line(error, -1)}")


def _check_hold(name: str, holdings: Holdings, hold: bool | None) -> None:
    """Raise `UpgradeNeeded` if the first citizen has ignored `hold`, and warn of timers and
    messages if the caller has not decided on it. There is no coordinator yet, and so no host."""
    if hold and not holdings.is_held:
        raise UpgradeNeeded(
            f"hold=True needs paxos_ray 0.8 or later on the nodes, so island {name!r} was not "
            "restored: install it on every node"
        )
    if hold is None and holdings.pending and not holdings.is_held:
        named = ", ".join(map(repr, holdings.pending[:_MAX_NAMED]))
        more = ", …" if len(holdings.pending) > _MAX_NAMED else ""
        warnings.warn(
            f"the restored island {name!r} fires the timers and delivers the messages that wait "
            f"for {named}{more}, even if the original has done so, too. Unfinished runs repeat "
            "their steps since the backup. To look at the past without these effects, restore "
            "with hold=True (--hold). hold=False (--no-hold) allows them without this warning",
            TimersPending,
            stacklevel=7,
        )


def kill_interrupted(name: str, credentials: Credentials) -> None:
    """Kill the citizen that an interrupted restore has left on the cluster, if there is one. Raises
    `RecoveryRefused` if the island is being started."""
    actors = names(name)
    if not actors or not all(actor.startswith(CITIZEN) for actor in actors):
        return
    ending = {RECOVERY}
    with marker(name):
        for member in find(name, credentials):
            with contextlib.suppress(CallFailed, NotAdmitted):
                if member.citizen.testify.remote(None).get(ANSWER_TIMEOUT_S).restoring:
                    ray.kill(member.handle)
                    ending.add(CITIZEN + member.id)
    await_names_released(name, ending)
