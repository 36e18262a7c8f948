"""Replays a citizen's stored log and explains why a state cannot be restored."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

from paxos_ray.core import Entry
from paxos_ray.core.log import ENTRY_HEFT, heft
from paxos_ray.core.state import uncommitted_part
from paxos_ray.machines import InvalidSnapshot
from paxos_ray.machines.classes.recorded_failures import FailedCalls
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.storage.applied import AppliedRecord
from paxos_ray.storage.file import CitizenFile, StoredLog
from paxos_ray.storage.journal import DiskChange
from paxos_ray.wire.errors import StorageError

_ADVICE = "install the modules that its class uses on all nodes, as they were, and try again"


class Replayed(NamedTuple):
    """The size of the replayed entries, and the first difference in a call's outcome."""

    weight: int = 0
    altered: str = ""


def read_with_applied(file: CitizenFile, record: AppliedRecord, since: int) -> StoredLog:
    """Read the file, including its log from place `since` onward.

    Accepted entries that the citizen had applied are committed, even if the file does not say so
    yet. This marks them as committed in the file so that they are replayed before the citizen
    starts.
    """
    stored = file.read(since)
    if stored.register is None:
        return stored
    outcomes = record.outcomes()
    accepted = stored.register.entries
    applied = [entry for entry in accepted if (entry.position, entry.stamp) in outcomes]
    if not applied or tuple(applied) != accepted[: len(applied)]:
        return stored
    top = applied[-1].position
    register = uncommitted_part(stored.register, top)
    file.write([DiskChange(0, None, applied, top, register, stored.promised)])
    return file.read(since)


def replay_log(
    path: Path,
    applied_log: AppliedLog,
    entries: Iterable[Entry],
    record: AppliedRecord,
    lenient: bool,
) -> Replayed:
    """Apply the log from the file at `path`.

    Unless `lenient` is true, raises `StorageError` if a call's outcome differs from the one in
    `record`.
    """
    outcomes, altered, weight = record.outcomes(), "", 0
    unrecorded: list[tuple[Entry, FailedCalls]] = []

    def unapplied() -> Iterator[Entry]:
        nonlocal weight
        for entry in entries:
            applied = applied_log.replica.applied
            if entry.position <= applied:
                continue
            if entry.previous != applied:
                gap = f"entries are missing between {applied} and {entry.position}"
                raise StorageError(path, gap)
            yield entry
            weight += heft(entry.body) + ENTRY_HEFT
            if (entry.position, entry.stamp) not in outcomes:
                failed = applied_log.failed(entry.position) or {}
                unrecorded.append((entry._replace(body=b""), failed))

    for difference in applied_log.replay(unapplied(), outcomes):
        if not lenient:
            name, storage = unquote(path.parent.name), path.parent.parent
            how_to_accept = f"run `paxos-ray recover {name} --storage {storage}`"
            raise StorageError(path, explain_difference(difference, how_to_accept))
        altered = altered or difference
    for entry, failed in () if altered else unrecorded:
        record.append(entry, failed)
    return Replayed(weight, altered)


def explain_unusable_state(error: Exception) -> str:
    """Return an error message, with advice, for a stored state that cannot be restored."""
    unloadable = isinstance(error, InvalidSnapshot) and error.__cause__ is not None
    return _one_line(f"{error}. Nothing is lost: {_ADVICE}" if unloadable else str(error))


def explain_difference(difference: str, how_to_accept: str) -> str:
    """Return an error message, with advice, for a call whose outcome differs on replay."""
    return _one_line(
        f"{difference}. Nothing is lost: {_ADVICE}. The modules can be changed after a shutdown. "
        f"To continue without such calls, {how_to_accept}"
    )


def _one_line(text: str) -> str:
    """Join the lines, since callers read only the last line of an actor constructor's error."""
    return " ".join(text.splitlines())
