"""Tells an operator how to get past replicated calls that only another Python can replay.

Only a shutdown checkpoints every object, so both remedies include one. The commands omit the
island's archive, because a start with the wrong retention or keys could damage it. Release 0.18
needs no option for that, and has none.
"""

import shlex
from pathlib import Path
from typing import Final

from paxos_ray.machines.classes.missing_class import ReplayNeedsPython, has_stored_text
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.urls import redact_url
from paxos_ray.wire.version import __version__

_CALLS: Final = "the calls from Python "
"""The start of a `founder_error`'s path. Ray preserves only the path and the text of the error."""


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
