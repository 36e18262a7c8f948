"""Restores an island by starting its first citizen with the state from `saved_state`.

The coordinator starts, and clients can connect, only after that citizen has received and stored the
state and all large values. A restore interrupted before then leaves a marker on the nodes, and
possibly the citizen and its file. None of these contains an acknowledged write, so the next restore
replaces them.
"""

import contextlib
import sys
from collections.abc import Iterator
from contextlib import suppress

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
from paxos_ray.island.backups.large_values import (
    stored_values,
)
from paxos_ray.island.backups.saved_state import SavedState
from paxos_ray.island.backups.state_copy import ANSWER_TIMEOUT_S
from paxos_ray.island.recovery import marker
from paxos_ray.island.restart import await_names_released, list_unused_files
from paxos_ray.storage.archives.layout import mark_unfinished
from paxos_ray.storage.backups.encryption import PrivateKeys
from paxos_ray.storage.directory import delete_lock, delete_unfinished, mark_restore
from paxos_ray.storage.inventory import is_unfinished
from paxos_ray.transport.ray_calls import names
from paxos_ray.wire.errors import (
    NotAdmitted,
    StorageError,
    TimedOut,
    TimersPending,
    error_line,
    warn_caller,
)
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.reports import Holdings
from paxos_ray.wire.requests import ReportStatus
from paxos_ray.wire.settings import CITIZEN, RECOVERY, Settings
from paxos_ray.wire.signing import Credentials

_MAX_NAMED = 5  # objects named in a warning


def for_first_citizen(saved: SavedState, credentials: Credentials) -> SavedState:
    """Prepare a saved state for `launch_first`.

    State without rows is signed with the new island's `credentials` and put in Ray's object store.
    Raises `StorageError`.
    """
    if saved.initial.has_rows:
        return saved
    snapshot = SnapshotWriter(credentials)
    for part in saved.content:
        snapshot.write(part)
    snapshot.finish()
    pieces = in_store(snapshot.followed_by(saved.initial.entries))
    return SavedState(saved.initial._replace(snapshot=pieces, entries=()), saved.folder)


@contextlib.contextmanager
def marked_unfinished(name: str, settings: Settings, shared: bool) -> Iterator[None]:
    """Mark the island's directory as an unfinished restore while the block runs.

    An error rolls back all changes to the directory. Raises `StorageError` if an island is already
    stored there.
    """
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
        with contextlib.suppress(Exception):  # if cleanup fails, the marker stays
            leftovers = list_files(directory)[1]
            if is_unfinished(leftovers):
                run_on_nodes(delete_unfinished, [file.path for file in leftovers])
                run_on_nodes(delete_lock, directory)
            if not files:
                run_on_nodes(mark_restore, directory, False)
        raise
    run_on_nodes(mark_restore, directory, False)


@contextlib.contextmanager
def calling_first(name: str) -> Iterator[None]:
    """Raise `TimedOut` if a call to the first citizen fails in the block."""
    try:
        yield
    except CallFailed as error:
        reason = error_line(error, -1)
        raise TimedOut(f"island {name!r}: its first citizen died: {reason}") from None


def send_values(
    name: str,
    first: Member,
    folder: str,
    hold: bool | None,
    private_keys: PrivateKeys,
    accept_loss: bool,
) -> list[Content]:
    """Send the large values in `folder` to the first citizen and return those sent.

    See `launch` for `hold` and `accept_loss`. Raises `StorageError` or `CallFailed`.
    """
    _warn_of_pending(name, first.citizen.testify.remote(None).get(), hold)
    _, contents, keys = first.citizen.lacking_values.remote(sys.maxsize).get()
    lacking = {Content(*fields): own_keys for fields, own_keys in zip(contents, keys, strict=True)}
    sent = []
    for value in stored_values(name, folder, lacking, private_keys, accept_loss):
        for number, piece in enumerate(value.pieces()):
            first.keep_piece(tuple(value.content), number, piece).get()
        sent.append(value.content)
    return sent


def archive_state(first: Member, url: str, republic: str) -> None:
    """Ask the first citizen to start the archive at `url` with its state.

    Call this before `finish_restore`, so that an interrupted upload can be retried.
    """
    with suppress(StorageError):  # the island retries and raises an alarm
        mark_unfinished(url, republic)
        first.citizen.archive.remote().get()


def check_room_for_others(first: Member, settings: Settings, citizens: int) -> None:
    """Raise `ClusterTooSmall` unless every citizen has space for the first one's files.

    Call this before `finish_restore`, while the restore can still be rolled back.
    """
    if settings.storage is not None and citizens > 1:
        report = first.citizen.request(ReportStatus()).get()
        check_room(settings, report.storage_bytes or 0, citizens - 1)


def _warn_of_pending(name: str, holdings: Holdings, hold: bool | None) -> None:
    """Warn about pending timers and messages if the caller did not specify `hold`.

    The coordinator has not started yet, so no hosts are running.
    """
    if hold is None and holdings.pending and not holdings.is_held:
        named = ", ".join(map(repr, holdings.pending[:_MAX_NAMED]))
        more = ", …" if len(holdings.pending) > _MAX_NAMED else ""
        text = (
            f"the restored island {name!r} will fire the timers and deliver the messages pending "
            f"for {named}{more}, even if the original already did. Unfinished runs repeat their "
            "steps since the backup. To inspect past state without these effects, restore with "
            "hold=True (--hold). hold=False (--no-hold) allows them without this warning"
        )
        warn_caller(TimersPending(text))


def kill_interrupted(name: str, credentials: Credentials) -> None:
    """Kill the citizen left behind by an interrupted restore, if any.

    Raises `RecoveryRefused` if the island is being started.
    """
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
