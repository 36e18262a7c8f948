"""Pair a citizen's checkpoint with the rows in its state file.

Both are given the same *label*. The label is first written to the citizen's file, as the last piece
of a checkpoint that has not yet been adopted. The checkpoint becomes valid as soon as the state
file also contains the label.
"""

import os
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.stored.file import UnreadableState
from paxos_ray.machines.stored.tables import StoredTables
from paxos_ray.machines.values.digest import run_steps
from paxos_ray.machines.values.plain_pickle import dumps, loads
from paxos_ray.storage.file import CitizenFile, as_storage_error
from paxos_ray.storage.state_file import SqliteStateFile
from paxos_ray.wire.errors import StorageError

WRONG_TOTALS = "the rows of a table do not add up to its totals"


class Unadopted(NamedTuple):
    """The number and position of a checkpoint that is already in the state file."""

    checkpoint: int
    reflected: Position


def state_path(citizen_file: Path) -> Path:
    """Return the path of a citizen's state file."""
    return citizen_file.with_name(f"{citizen_file.name}-state")


def _damage_path(citizen_file: Path) -> Path:
    return citizen_file.with_name(f"{citizen_file.name}-damaged")


def _suspicion_path(citizen_file: Path) -> Path:
    return citizen_file.with_name(f"{citizen_file.name}-suspect")


def new_label(reflected: Position) -> bytes:
    """Generate a unique label for a checkpoint at the given position."""
    return dumps((*reflected, os.urandom(16)))


def note_damage(citizen_file: Path, why: str) -> None:
    """Mark the state file as damaged so that the citizen does not restart from it."""
    with suppress(OSError):
        _damage_path(citizen_file).write_text(why)


def note_suspicion(citizen_file: Path) -> None:
    """Record a failed read so that the next start checks the entire state file."""
    with suppress(OSError):
        _suspicion_path(citizen_file).touch()


def check_if_suspect(file: CitizenFile) -> None:
    """Read the entire state file if `note_suspicion` was called or a write may have been lost.

    Raises `StorageError` if this read fails. After `note_suspicion`, the file is also marked as
    damaged.
    """
    if _suspicion_path(file.path).exists():
        try:
            check_rows(file)
        except StorageError:
            note_damage(file.path, "a read has failed, and so has the check after it")
            raise
        finally:
            with suppress(OSError):
                _suspicion_path(file.path).unlink()
    if file.labels():
        with closing(SqliteStateFile(state_path(file.path))) as state_file:
            if state_file.expected.are_outdated:
                state_file.truncate_wal()
                with as_storage_error(state_file.path):
                    state_file.expected.read_all()  # first, so that these are the checked pages
                check_rows(file)
                state_file.expected.save()


def forget_damage(citizen_file: Path) -> None:
    """Undo `note_damage` after the damaged state file has been deleted."""
    with suppress(OSError):
        _damage_path(citizen_file).unlink()


def check_pair(file: CitizenFile) -> Unadopted | None:
    """Check that the checkpoint and the state file belong together.

    If the state file belongs to a later checkpoint, return that checkpoint. Raise `StorageError` if
    a state file is needed but is missing, known to be damaged, or from a different point in time.
    """
    labels = file.labels()
    if not labels:
        return None
    path, mark = state_path(file.path), _damage_path(file.path)
    try:
        if mark.exists():
            why = mark.read_text(errors="replace")
            raise StorageError(path, f"{why}. To try it again, delete {mark.name}")
        with closing(SqliteStateFile(path)) as state_file:
            label = list(state_file.head())[1:]
    except StorageError as error:
        raise _unusable(file, error.why) from None
    try:
        return unadopted_among(labels, label)
    except LookupError:
        why = "it is of another moment or citizen. Put the right one back"
        raise _unusable(file, why) from None


def unadopted_among(labels: dict[int, bytes], head: list[bytes]) -> Unadopted | None:
    """Find the checkpoint in `CitizenFile.labels` that matches a state file's `head`.

    Returns None if it is the current checkpoint. Raises `LookupError` if none matches.
    """
    number = next((number for number in labels if [labels[number]] == head), None)
    if number is None:
        raise LookupError("no checkpoint has this label")
    if number == min(labels):
        return None
    government, entry, _ = loads(labels[number])
    return Unadopted(number, Position(government, entry))


def finish_checkpoint(file: CitizenFile) -> None:
    """Adopt the state file's checkpoint if a crash prevented its adoption.

    Raises the same errors as `check_pair`.
    """
    if (unadopted := check_pair(file)) is not None:
        file.adopt(*unadopted, minimum=NOTHING)


def check_rows(file: CitizenFile) -> None:
    """Run `check_pair`, and then read the entire state file."""
    check_pair(file)
    if not file.labels():
        return
    try:
        with closing(SqliteStateFile(state_path(file.path))) as state_file:
            state_file.check_structure()
            state_file.numbers()
            damaged = run_steps(StoredTables(state_file, 0).load().damage())
    except StorageError as error:
        raise _unusable(file, error.why) from None
    except UnreadableState as error:
        raise _unusable(file, getattr(error.__cause__, "why", str(error))) from None
    if damaged:
        raise _unusable(file, WRONG_TOTALS)


def _unusable(file: CitizenFile, why: str) -> StorageError:
    name = state_path(file.path).name
    return StorageError(file.path, f"its state file {name} cannot be used: {why}")
