"""Replays a citizen's stored log, and says why if a state cannot be brought back as it was."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from urllib.parse import unquote

from paxos_ray.core import Entry
from paxos_ray.core.state import uncommitted_part
from paxos_ray.machines import InvalidSnapshot
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.storage.applied import AppliedRecord
from paxos_ray.storage.file import CitizenFile, StoredLog
from paxos_ray.storage.journal import DiskChange
from paxos_ray.wire.errors import StorageError

_INSTALL = "install the modules that its class uses on all nodes, as they were, and try again"


def read_with_applied(file: CitizenFile, record: AppliedRecord) -> StoredLog:
    """Read the file. Accepted entries that the citizen had applied are committed, though the file
    may not say so yet. It does afterwards, so that they are replayed before the citizen starts."""
    found = file.read()
    if found.register is None:
        return found
    outcomes = record.outcomes()
    applied = [each for each in found.register.entries if (each.position, each.stamp) in outcomes]
    if not applied or tuple(applied) != found.register.entries[: len(applied)]:
        return found
    top = applied[-1].position
    file.write(
        [DiskChange(0, None, applied, top, uncommitted_part(found.register, top), found.promised)]
    )
    return file.read()


def replay(
    path: Path, state: AppliedLog, entries: Sequence[Entry], record: AppliedRecord, lenient: bool
) -> str:
    """Apply the log of the file at `path`. If a call has another outcome than the `record` says,
    raises `StorageError`; or, if `lenient`, returns how the first such call differs."""
    applied, outcomes, altered = state.replica.applied, record.outcomes(), ""
    for difference in state.replay(entries, outcomes):
        if not lenient:
            name, storage = unquote(path.parent.name), path.parent.parent
            otherwise = f"run `paxos-ray recover {name} --storage {storage}`"
            raise StorageError(path, explain_difference(difference, otherwise))
        altered = altered or difference
    for entry in () if altered else entries:
        if entry.position > applied and (entry.position, entry.stamp) not in outcomes:
            record.append(entry, state.failed(entry.position) or {})
    return altered


def explain(error: Exception) -> str:
    """Why a stored state cannot be used, and what to do."""
    unloadable = isinstance(error, InvalidSnapshot) and error.__cause__ is not None
    return _one_line(f"{error}. Nothing is lost: {_INSTALL}" if unloadable else str(error))


def explain_difference(difference: str, otherwise: str) -> str:
    """The same for a call with another outcome. `otherwise` says how to accept that."""
    return _one_line(
        f"{difference}. Nothing is lost: {_INSTALL}. After a shutdown they can be changed. To go on"
        f" without such calls, {otherwise}"
    )


def _one_line(text: str) -> str:
    """Of an error in an actor's constructor, the caller reads only the last line."""
    return " ".join(text.splitlines())
