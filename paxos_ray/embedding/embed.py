"""`embed`: its arguments, and the islands that this process has embedded."""

# ruff: noqa: SLF001 - the handle's private members are for this module

from __future__ import annotations

import os
import threading
import warnings
from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.client.live_iterator import LONG_S, seconds_of
from paxos_ray.client.steps import DefaultLimit
from paxos_ray.core.position import Position
from paxos_ray.embedding import folder, opening
from paxos_ray.embedding.found_island import island_for_stored_code
from paxos_ray.embedding.green_threads import reject_gevent
from paxos_ray.embedding.island import EmbeddedIsland
from paxos_ray.embedding.ownership import DefaultDeadline
from paxos_ray.embedding.program import stop_with_program
from paxos_ray.embedding.running import RunningIsland
from paxos_ray.embedding.slow_start import shown_if_slow
from paxos_ray.handles.island_objects import check_quota_bytes
from paxos_ray.island.archives.access import archive_of, parse_restore_options, parse_retention
from paxos_ray.island.island import Island, embedded_islands
from paxos_ray.island.names import check_name, directory_of
from paxos_ray.island.stored_launch import parse_create
from paxos_ray.machines.values.checks import Duration, flag, milliseconds, seconds
from paxos_ray.retry import Deadline
from paxos_ray.storage.backups.encryption import (
    KeySources,
    PrivateKeys,
    new_naming_key,
    parse_recipients,
)
from paxos_ray.storage.locations import source_of
from paxos_ray.storage.paths import PathName, is_same
from paxos_ray.system import raise_file_limit
from paxos_ray.wire.errors import InvalidArgument, NameTaken, StorageError, TimersPending
from paxos_ray.wire.settings import KEEP_S, SESSION_LEAST_MS, SESSION_MS, Limits, Settings
from paxos_ray.wire.signing import Credentials, credentials_of

if TYPE_CHECKING:
    from paxos_ray.embedding.auto_restore import AutoRestore
    from paxos_ray.embedding.restoring import Restore

_OWNER_TIMEOUT_S = DefaultLimit(5.0)

_islands: dict[str, EmbeddedIsland] = {}
_lock = threading.RLock()


def embed(
    name: str,
    *,
    storage: PathName,
    create: bool = True,
    limits: Limits | None = None,
    quota_bytes: int | None = None,
    session_ms: Duration = SESSION_MS,
    secret: str | bytes | None = None,
    storage_sync: bool = True,
    archive: PathName | None = None,
    auto_restore: bool = False,
    keep: timedelta | float = KEEP_S,
    from_backup: PathName | None = None,
    at: datetime | Position | str | None = None,
    hold: bool | None = None,
    accept_loss: bool = False,
    grace_s: Duration = 0.0,
    timeout_s: Duration = _OWNER_TIMEOUT_S,
    progress: bool | None = None,
    encrypt_to: str | Sequence[str] | None = None,
    decrypt_with: KeySources | None = None,
) -> Island:
    """Run the island `name` in this process, without a Ray cluster. It has one citizen, whose files
    are in the folder `storage`, and it goes on from those that are there.

    ```python
    island = paxos_ray.embed("diary", storage="state")
    print(island.counter("starts").increment())  # 1
    island.shutdown()
    ```

    The island works while the program runs, and never keeps it alive: see `Island.serve_forever`.
    Open runs go on at the next start. Later, `launch` with the same name and `storage` takes the
    island onto Ray. Once it has other citizens there, `embed` refuses the folder. It cannot know
    whether a copy of the folder runs elsewhere.

    Only one process, the worker, embeds an island and runs its code. Any other process on the
    machine calls `paxos_ray.attach(name, storage=folder)` to become its client.

    - `storage`: a folder on a local disk. The island's files are in `<storage>/<name>`.
    - `create`: whether to create an empty island if the folder has none. With False, raises
      `MissingFiles` instead. Use False in production, where a volume may not be mounted. It
      cannot be combined with `from_backup`.
    - `limits`, `quota_bytes`, `session_ms`, `secret`, `storage_sync`, `archive`, `keep`: as for
      `launch`. Only the quota carries over to the next start, so pass the others each time.
    - `auto_restore`: if the folder has no island, restore it from `archive` and continue, without a
      hold. If the archive is empty too, `create` applies. An unreachable store, a missing bucket or
      parent directory, or a missing private key raises `StorageError`. The island stops if another
      one takes its archive over. This is not failover: the old server must be gone.
    - `from_backup`, `at`, `accept_loss`: begin with the state in a backup or an archive, also one
      of a cluster. See `restore`. The folder must have no other island. If its island was restored
      from the same backup, or the same archive with the same `at`, that goes on with all that it
      has done since. To begin again, delete the folder.
    - `encrypt_to`: an age public key, or a list of them, to which the archive and backups are
      encrypted. Pass it on every start. Needs the `encryption` extra.
    - `decrypt_with`: the age private key for a restore, the path of a key file, or a list of them.
      A key file is read only if this call restores encrypted data, or with `auto_restore`, which
      logs a warning if the key could not restore the archive.
    - `hold`: whether the restored island runs no hosts, timers and messages until
      `Island.release`. By default it is held, since it would repeat the payments and mails of the
      original. A later start with False releases it, too.
    - `grace_s`: how long a stop waits for running steps and methods, and for this program's pending
      calls, in seconds. Meanwhile no new step starts unless that work waits for it or its run could
      time out. Clients can still start runs and send signals. Ctrl-C ends the wait. Defaults to 0,
      which leaves running work about a second. Interrupted steps run again on the next start.
    - `timeout_s`: how long to wait for another process that owns the island, in seconds. By
      default, waits 5 seconds, or, if that process is shutting down, 60 seconds plus its `grace_s`.
      Reading the files has no timeout.
    - `progress`: whether to show progress on stderr if the start takes more than a second, by
      default if that is a terminal.

    While the island runs, another call with the same arguments returns it, and so does `attach`.

    Raises `NameTaken` if this process has embedded the island with another folder or other options.
    Raises `StorageError` if another process or a Ray cluster has the island, if it may have other
    citizens, or if its files, the backup or the archive cannot be used; `NotAdmitted`,
    `InvalidArgument`, which includes a process that gevent has monkey-patched.

    Warns with `NotStored` if the island had an archive and now has none, or if a folder outside the
    temporary directory is in memory or in a container's own filesystem; with `SharedDisk` if it is
    on a file server; with `TimersPending` if `hold` is True, but the island was released; and with
    `ValuesMissing` as `restore` does."""
    name = check_name(name)
    reject_gevent("embed")
    if (found := island_for_stored_code(name, secret)) is not None:
        return found
    if (directory := directory_of(storage, name, "storage")) is None:
        raise InvalidArgument("storage must be a folder: for tests, use paxos_ray.testing.island")
    credentials = credentials_of(name, secret)
    quota_bytes = check_quota_bytes(quota_bytes)
    grace_s = min(seconds("grace_s", grace_s), LONG_S)
    is_default_timeout = timeout_s is _OWNER_TIMEOUT_S
    timeout_s = float(_OWNER_TIMEOUT_S) if is_default_timeout else seconds_of(timeout_s)
    progress = None if progress is None else flag("progress", progress)
    settings = Settings(
        limits=Limits() if limits is None else limits,
        session_ms=milliseconds("session_ms", session_ms, SESSION_LEAST_MS),
        storage=directory,
        storage_sync=storage_sync,
        archive=archive_of(archive),
        keep_s=parse_retention(keep, has_archive=archive is not None),
        island=name,
        encrypt_to=parse_recipients(encrypt_to),
        naming_key="" if encrypt_to is None else new_naming_key(),
    )
    moment, accept_loss, hold = parse_restore_options(from_backup, at, accept_loss, hold)
    create = parse_create(create, settings, from_backup)
    keys = PrivateKeys(decrypt_with)
    restore: Restore | None = None
    automatic = None
    if flag("auto_restore", auto_restore):
        if settings.archive is None or from_backup is not None:
            raise InvalidArgument(
                "auto_restore restores from the island's own archive: pass archive, and omit "
                "from_backup. To restore manually, omit auto_restore and pass hold=False"
            )
        from paxos_ray.embedding.auto_restore import AutoRestore
        from paxos_ray.embedding.restoring import Restore

        latest = Restore(
            settings.archive,
            None,
            hold=False,
            accept_loss=False,
            secret=secret,
            keys=keys,
            requires_all_values=True,
        )
        automatic = AutoRestore(latest, create)
    if from_backup is not None:
        from paxos_ray.embedding.restoring import Restore

        restore = Restore(
            source_of(from_backup), moment, hold is not False, accept_loss, secret, keys
        )
    with _lock:
        if (island := _still_running(name, timeout_s)) is not None:
            _check_same_options(island._running, settings, grace_s, automatic is not None)
            island._admit(secret)
        else:
            folder.warn_of_filesystem(directory, settings.storage_sync)
            raise_file_limit()  # a thousand steps may each have a connection
            deadline = DefaultDeadline(timeout_s) if is_default_timeout else Deadline(timeout_s)
            running = _start(
                settings, credentials, automatic or restore, deadline, progress, grace_s, create
            )
            stop_with_program(running)
            island = _islands[name] = EmbeddedIsland(running, storage)
            embedded_islands[name] = island._admit
    if restore is not None:
        _apply_hold(island, restore, hold)
    if quota_bytes is not None:
        island.set_quota(quota_bytes)
    return island


def _renew_lock() -> None:
    """A forked child lacks the thread that may hold the lock."""
    global _lock
    _lock = threading.RLock()


os.register_at_fork(after_in_child=_renew_lock)


def _still_running(name: str, limit_s: float) -> EmbeddedIsland | None:
    """The island of this name in this process. One that has failed is stopped instead."""
    if (island := _islands.get(name)) is None:
        return None
    if island._running.check():
        return island
    island._running.stop(limit_s)
    del _islands[name]
    embedded_islands.pop(name, None)
    return None


def _check_same_options(
    island: RunningIsland, wanted: Settings, grace_s: float, auto_restore: bool
) -> None:
    """Raise `NameTaken` unless the running island is the one that a repeated call asks for."""
    running = island.server.settings
    name, directory = running.island, str(running.storage)
    if not is_same(directory, str(wanted.storage)):
        raise NameTaken(
            f"this process has embedded another island named {name!r}, in {directory}: shut that "
            "down first, or get it with attach"
        )
    archives = running.archive, wanted.archive
    archiver = island.server.citizen.archiver
    is_equal = {
        "limits": running.limits == wanted.limits,
        "session_ms": running.session_ms == wanted.session_ms,
        "storage_sync": running.storage_sync == wanted.storage_sync,
        "archive": is_same(*map(str, archives)) if all(archives) else not any(archives),
        "encrypt_to": running.encrypt_to == wanted.encrypt_to,
        "auto_restore": bool(archiver and archiver.on_takeover) == auto_restore,
        "keep": running.keep_s == wanted.keep_s,
        "grace_s": island.shutdown.grace_s == grace_s,
    }
    if changed := [option for option, equal in is_equal.items() if not equal]:
        raise NameTaken(
            f"this process has embedded island {name!r} with other values of {', '.join(changed)}. "
            f"To change them, first call paxos_ray.attach({name!r}).shutdown(). To use the island "
            "as it is, get it with attach"
        )


def _start(
    settings: Settings,
    credentials: Credentials,
    restore: Restore | AutoRestore | None,
    deadline: Deadline,
    progress: bool | None,
    grace_s: float,
    create: bool,
) -> RunningIsland:
    """Start the island. If its folder is refused, no lock files are added to that."""
    directory = Path(str(settings.storage))
    folder.check_before_locking(directory)
    if not create and restore is None:
        with folder.as_folder_error(directory):
            if not directory.exists():  # locking would create it
                raise folder.not_stored(settings.island, directory)
    new_locks = folder.missing_locks(directory)
    with shown_if_slow(f"start of island {settings.island!r}", progress) as report:
        start = (
            partial(opening.start_citizen, create=create)
            if restore is None
            else partial(restore.start_citizen, report)
        )

        def start_citizen(
            settings: Settings, credentials: Credentials, end: opening.End
        ) -> Citizen:
            try:
                return start(settings, credentials, end)
            except BaseException:
                folder.delete_locks(new_locks)
                raise

        try:
            return RunningIsland(settings, credentials, deadline, start_citizen, grace_s)
        except StorageError:
            folder.delete_unused_owner_file(directory)
            raise


def _apply_hold(island: EmbeddedIsland, restore: Restore, hold: bool | None) -> None:
    """Compare `hold` with an island that an earlier call may have restored."""
    state = island._running.server.citizen.state
    origin = restore.check_origin(Path(str(state.settings.storage)), state.identity.republic)
    is_held = state.applied_log.replica.is_held
    if hold is False and origin.hold and is_held:
        island.release()
    elif hold and not is_held:
        warnings.warn(
            f"island {island.name!r} was restored earlier and is not held, so its timers and runs "
            f"go on. To restore it again with hold=True, delete {state.settings.storage}",
            TimersPending,
            stacklevel=3,
        )
