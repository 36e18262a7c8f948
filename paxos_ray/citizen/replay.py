"""Replays a citizen's stored log and explains why a state cannot be restored.

Tells an operator how to get past replicated calls that only another Python can replay.

Only a shutdown checkpoints every object, so both remedies include one. The commands omit the
island's archive, because a start with the wrong retention or keys could damage it. Release 0.18
needs no option for that, and has none.
"""

import shlex
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import unquote

from paxos_ray.core import Entry
from paxos_ray.core.log import ENTRY_HEFT, heft
from paxos_ray.core.state import uncommitted_part
from paxos_ray.machines.classes.deployed_class import ReplayNeedsPython, has_stored_text
from paxos_ray.machines.classes.recorded_failures import FailedCalls
from paxos_ray.machines.errors import InvalidSnapshot
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.storage.applied import AppliedRecord
from paxos_ray.storage.file import CitizenFile, StoredLog
from paxos_ray.storage.journal import DiskChange
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.urls import redact_url
from paxos_ray.wire.version import __version__

_ADVICE = "install the modules that its class uses on all nodes, as they were, and try again"

_CALLS: Final = "the calls from Python "
"""The start of a `founder_error`'s path. Ray preserves only the path and the text of the error."""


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


def restart_error(
    error: ReplayNeedsPython, file: Path, name: str, citizens: int | None
) -> StorageError:
    """Build the error for a citizen's `file`. `citizens` is None for an embedded island."""
    storage = str(file.parent.parent)
    is_this_release = has_stored_text(error.python)
    if citizens is None:
        archive = ", archive=False" if is_this_release else ""
        place, commands = "", _embed_and_stop(name, f"storage={storage!r}, create=False{archive}")
    else:
        launch = ["launch", name, "--storage", storage, "--no-create", "--citizens", str(citizens)]
        if is_this_release:
            launch.append("--no-archive")
        place = ", on a Ray cluster with the same nodes"
        commands = f"{_command(*launch)} && {_command('shutdown', name, '--yes')}"
    return StorageError(
        file,
        f"{error}. Nothing was changed. Start the island and shut it down once "
        f"{_environment(error.python)}{place}: `{commands}`. Then start it here again",
    )


def founder_error(error: ReplayNeedsPython) -> StorageError:
    """Build the error for a citizen that does not know where its initial state came from."""
    return StorageError(_CALLS + error.python, str(error))


def is_founder_error(error: StorageError) -> bool:
    """Return whether the error came from `founder_error`."""
    return str(error.path).startswith(_CALLS)


def restore_error(error: StorageError, source: str, name: str, at: object) -> StorageError:
    """Add the commands for a backup or archive to a `founder_error`."""
    folder, backup = f"{name}-restored", f"{name}-restored.backup"
    options = f"storage={folder!r}, from_backup={redact_url(source)!r}"
    restore = _embed_and_stop(name, options if at is None else f"{options}, at={str(at)!r}")
    return StorageError(
        source,
        f"{error.why}. Nothing was changed. Make a new backup "
        f"{_environment(str(error.path).removeprefix(_CALLS))}: "
        f"`{restore} && {_command('backup', name, backup, '--address', f'./{folder}')}`. If the "
        "source is encrypted, add decrypt_with and --encrypt-to. Then restore the new backup here "
        "and release the island",
    )


def _environment(python: str) -> str:
    release = __version__ if has_stored_text(python) else "0.18"
    return (
        f"with Python {python}, paxos_ray {release}, the modules that its classes use, and its "
        "PAXOS_RAY_SECRET if it has one"
    )


def _embed_and_stop(name: str, options: str) -> str:
    program = f"import paxos_ray; paxos_ray.embed({name!r}, {options}).shutdown()"
    is_plain = set(program).isdisjoint('"$`\\!')
    return f'python -c "{program}"' if is_plain else f"python -c {shlex.quote(program)}"


def _command(*arguments: str) -> str:
    return shlex.join(["paxos-ray", *arguments])
