"""Implements `embed` and tracks the islands embedded in this process."""

import threading

# ruff: noqa: SLF001 - the handle's private members are for this module
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, override

from paxos_ray.client.live_iterator import LONG_S, seconds_of
from paxos_ray.client.progress import display
from paxos_ray.client.steps import DefaultLimit
from paxos_ray.core.position import Position
from paxos_ray.durable.actors import Actors
from paxos_ray.durable.runtime.workers import is_ray_connected
from paxos_ray.embedding import folder, opening
from paxos_ray.embedding.island import EmbeddedIsland
from paxos_ray.embedding.ownership import DefaultDeadline
from paxos_ray.embedding.program import stop_with_program
from paxos_ray.embedding.running import RunningIsland
from paxos_ray.embedding.unfit_processes import reject_gevent
from paxos_ray.handles.island_objects import check_quota_bytes
from paxos_ray.island.archives.options import archive_of, parse_restore_options, parse_retention
from paxos_ray.island.island import Island, attach_on_ray, embedded_islands
from paxos_ray.island.names import check_name, directory_of
from paxos_ray.island.stored_launch import Omitted, parse_create
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.user_code.applications import is_importing_stored_version, refuse_in_import
from paxos_ray.machines.values.checks import Duration, flag, milliseconds, seconds
from paxos_ray.retry import Deadline
from paxos_ray.storage.backups.encryption import (
    KeySources,
    PrivateKeys,
    new_naming_key,
    parse_recipients,
)
from paxos_ray.storage.locations import as_folder_error, source_of
from paxos_ray.storage.paths import PathName, is_same
from paxos_ray.system.files import raise_file_limit
from paxos_ray.system.fork_safety import module_lock
from paxos_ray.wire.errors import InvalidArgument, NameTaken, TimersPending
from paxos_ray.wire.settings import SESSION_LEAST_MS, SESSION_MS, Limits, Settings
from paxos_ray.wire.signing import Credentials, credentials_of

if TYPE_CHECKING:
    from paxos_ray.embedding.restoring import AutoRestore, Restore

_OWNER_TIMEOUT_S = DefaultLimit(5.0)

_islands: dict[str, EmbeddedIsland] = {}
_lock = module_lock(globals(), "_lock", threading.RLock)

DELAY_S = 1.0
"""How long a start must take to count as slow."""

_REFRESH_INTERVAL_S = 0.1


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
    archive: PathName | Literal[False] | None = None,
    auto_restore: bool = False,
    keep: timedelta | float | None = None,
    from_backup: PathName | None = None,
    at: datetime | Position | str | None = None,
    hold: bool | None = None,
    accept_loss: bool = False,
    grace_s: Duration = 0.0,
    timeout_s: Duration = _OWNER_TIMEOUT_S,
    progress: bool | None = None,
    encrypt_to: str | Sequence[str] | Literal[False] | None = None,
    decrypt_with: KeySources | None = None,
) -> Island:
    """Run a single-citizen island in this process, without a Ray cluster.

    The island stores its state in the `storage` folder and resumes from any files already there,
    including open runs. It runs as long as the program does and never keeps the program alive. To
    block, call `Island.serve_forever`.

    Only one process, the worker, embeds an island and runs its code. Other processes on the machine
    become its clients by calling `paxos_ray.attach(name, storage=folder)`.

    Args:
        name: The island's name.
        storage: A folder on a local disk. The island's files go in `<storage>/<name>`.
        create: Whether to create an empty island if the folder has none. Defaults to True. Use
            False in production, where a volume may not be mounted. False cannot be combined with
            `from_backup`.
        limits: The memory limits. Defaults to `Limits()`.
        quota_bytes: The state size at which further growth is rejected. See `Island.set_quota`. By
            default, a new island has no quota, and an existing one keeps its own.
        session_ms: How long a client can be silent before its session expires, in milliseconds.
            Defaults to 60,000.
        secret: A secret of at least 16 bytes that clients need in order to call the island.
            Defaults to the `PAXOS_RAY_SECRET` environment variable, if set.
        storage_sync: Whether to fsync writes before acknowledging them, as in `launch`. Defaults to
            True. Must be False if the folder is in memory and not under the temporary directory.
        archive: A directory or object store URL where the log and state are continuously archived,
            as in `launch`. By default, nothing is archived. An island that has had an archive needs
            one on every start, or False to start without it.
        auto_restore: Whether to restore the island from `archive` if the folder has none. Defaults
            to False. See "Automatic restore" below.
        keep: The archive's retention period, as a `timedelta` or in seconds. Defaults to the last
            value of the island or of the archive that it continues, or else 7 days.
        from_backup: The path or URL of a backup or archive, possibly a cluster's, that provides the
            initial state. See `restore` and "Restoring a backup" below.
        at: The point in the `from_backup` archive to restore. Defaults to the latest.
        hold: Whether to keep the restored island from running hosts, timers and messages until
            `Island.release`. By default, it is held, because it would repeat the original's
            payments and emails. Passing False on a later start also releases it.
        accept_loss: Whether to restore even if data may be lost, as in `restore`. Defaults to
            False.
        grace_s: How long shutdown waits for running steps and methods and for this program's
            pending calls, in seconds. Defaults to 0, which gives running work about a second. See
            "Graceful shutdown" below.
        timeout_s: How long to wait for another process that owns the island, in seconds. Defaults
            to 5 or, if that process is shutting down, 60 plus its `grace_s`. Reading the files has
            no timeout.
        progress: Whether to show progress on stderr if startup takes more than a second. By
            default, shows it on a terminal.
        encrypt_to: An age public key, or a list of them, used to encrypt the archive and backups.
            Defaults to the keys of the last start, or of the files being restored. False turns
            encryption off. Requires the `encryption` extra.
        decrypt_with: The age private key for a restore, the path of a key file, or a list of them.
            A key file is read only if this call restores encrypted data or `auto_restore` is set.
            With `auto_restore`, a warning is logged if the key could not restore the archive.

    Returns:
        The island. While it is running, `attach` and any `embed` call with the same arguments
        return the same island.

    Raises:
        NameTaken: This process already embedded the island with a different folder or different
            options.
        MissingFiles: `create` is False and there is no island to open.
        StorageError: Another process or a Ray cluster owns the island, the island may have other
            citizens, its `archive` is omitted, or its files, the backup or the archive cannot be
            used.
        NotAdmitted: The secret is missing or wrong.
        InvalidArgument: An argument is invalid, or gevent has monkey-patched the process.

    Warns:
        NotStored: The folder is in a container's own filesystem and is not under the temporary
            directory.
        SharedDisk: The folder is on a file server or a Docker Desktop bind mount.
        TimersPending: `hold` is True, but the island was already released.
        ValuesMissing: `accept_loss` is True, and large values are missing from the backup.

    Example:
        ```python
        island = paxos_ray.embed("diary", storage="state")
        print(island.counter("starts").increment())  # 1
        island.shutdown()
        ```

    #### Restarting

    The quota, `encrypt_to` and `keep` carry over to the next start. `limits`, `session_ms`,
    `secret`, `storage_sync` and `archive` do not, so pass them every time.

    #### Graceful shutdown

    During the grace period, no new step starts unless the work being waited for depends on it or
    its run could time out. Clients can still start runs and send signals. Ctrl-C ends the wait.
    Interrupted steps run again on the next start.

    #### Restoring a backup

    With `from_backup`, the folder must not contain a different island. If its island was restored
    from the same backup, or from the same archive with the same `at`, it resumes and keeps all
    changes made since. To start over, delete the folder.

    #### Automatic restore

    An island restored by `auto_restore` continues without a hold. If the archive is also empty,
    `create` applies. An unreachable store, a missing bucket or parent directory, or a missing
    private key raises `StorageError`. The island stops if another one takes over its archive. This
    is not failover: the old server must be gone.

    #### Moving to Ray

    To move the island to Ray, call `launch` with the same name and `storage`. Once the island has
    other citizens there, `embed` rejects the folder. `embed` cannot detect whether a copy of the
    folder is running elsewhere.
    """
    name = check_name(name)
    reject_gevent("embed")
    if (found := _island_for_stored_code(name, secret)) is not None:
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
        keep_s=parse_retention(keep, has_archive=bool(archive)),
        island=name,
        encrypt_to=() if encrypt_to is False else parse_recipients(encrypt_to),
        naming_key=new_naming_key() if encrypt_to else "",
    )
    moment, accept_loss, hold = parse_restore_options(from_backup, at, accept_loss, hold)
    create = parse_create(create, settings, from_backup)
    omitted = Omitted(archive is None, encrypt_to is None, keep is None)
    keys = PrivateKeys(decrypt_with)
    restore: Restore | None = None
    automatic = None
    if flag("auto_restore", auto_restore):
        if settings.archive is None or from_backup is not None:
            raise InvalidArgument(
                "auto_restore restores from the island's own archive: pass archive, and omit "
                "from_backup. To restore manually, omit auto_restore and pass hold=False"
            )
        from paxos_ray.embedding.restoring import AutoRestore, Restore

        latest = Restore(
            settings.archive,
            None,
            hold=False,
            accept_loss=False,
            secret=secret,
            keys=keys,
            omitted=omitted,
        )
        automatic = AutoRestore(latest, create)
    if from_backup is not None:
        from paxos_ray.embedding.restoring import Restore

        restore = Restore(
            source_of(from_backup), moment, hold is not False, accept_loss, secret, keys, omitted
        )
    with _lock:
        if (island := _still_running(name, timeout_s)) is not None:
            settings = omitted.filled_from(island._running.server.settings, settings)
            _check_same_options(island._running, settings, grace_s, automatic is not None)
            island._admit(secret)
        else:
            folder.check_filesystem(directory, settings.storage_sync)
            raise_file_limit()  # a thousand steps may each have a connection
            deadline = DefaultDeadline(timeout_s) if is_default_timeout else Deadline(timeout_s)
            running = _start(
                settings,
                credentials,
                automatic or restore,
                deadline,
                progress,
                grace_s,
                create,
                omitted,
            )
            stop_with_program(running)
            island = _islands[name] = EmbeddedIsland(running, storage)
            embedded_islands[name] = island._admit
    if restore is not None:
        _apply_hold(island, restore, hold)
    if quota_bytes is not None:
        island.set_quota(quota_bytes)
    return island


def _island_for_stored_code(name: str, secret: str | bytes | None) -> Island | None:
    """Return the running island if this thread is importing stored files, or None.

    Stored files, such as a pinned run's, may call `embed` at module level and can no longer be
    edited. However, their island is already running, possibly on Ray by now. The folder they name
    may be temporary or, if the island is a copy, may belong to the original.

    Raises `InvalidClass` or any error that `attach` raises.
    """
    try:
        refuse_in_import("embed")
    except InvalidClass:
        if not _is_used_on_ray(name):
            raise
    else:
        if not is_importing_stored_version():
            return None
        if name in embedded_islands:
            return embedded_islands[name](secret)
        if not _is_used_on_ray(name):
            raise InvalidClass(
                f"this version of the application embeds the island {name!r} when it is imported, "
                "but stored code cannot start an island. Run it in a process that has embedded "
                "the island, or its copy, under that name"
            )
    embedded = embedded_islands.get(name)
    island = embedded(secret) if embedded else attach_on_ray(name, credentials_of(name, secret))
    return _IslandOnRay(name, island._client)


def _is_used_on_ray(name: str) -> bool:
    """Return whether this process received the files from an island on Ray.

    An embedded island's task did not, and must not mistake an island with the same name on its
    cluster for its own.
    """
    if not is_ray_connected():
        return False
    from paxos_ray.transport.registry import has_client

    return has_client(name)


class _IslandOnRay(Island):
    """A handle whose `actors` only looks up groups, even if it is passed a class."""

    @override
    def actors(self, name: str, cls: Any = None, **options: Any) -> Actors[Any]:
        return super().actors(name)


def _still_running(name: str, limit_s: float) -> EmbeddedIsland | None:
    """Return this process's running island with this name. Stops it if it has failed."""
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
    """Raise `NameTaken` unless a repeated `embed` call matches the running island."""
    running = island.server.settings
    name, directory = running.island, str(running.storage)
    if not is_same(directory, str(wanted.storage)):
        raise NameTaken(
            f"this process has embedded another island named {name!r}, in {directory}: shut it "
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
            f"this process has embedded island {name!r} with different values for "
            f"{', '.join(changed)}. To change them, first call "
            f"paxos_ray.attach({name!r}).shutdown(). To use the island as it is, get it with "
            "attach"
        )


def _start(
    settings: Settings,
    credentials: Credentials,
    restore: Restore | AutoRestore | None,
    deadline: Deadline,
    progress: bool | None,
    grace_s: float,
    create: bool,
    omitted: Omitted,
) -> RunningIsland:
    """Check the folder and start the island, showing the progress if that is slow."""
    directory = Path(str(settings.storage))
    folder.check_before_locking(directory)
    if not create and restore is None:
        with as_folder_error(directory):
            if not directory.exists():  # locking would create it
                raise folder.not_stored(settings.island, directory)
    with shown_if_slow(f"start of island {settings.island!r}", progress) as report:
        start = (
            partial(opening.start_citizen, omitted=omitted, create=create)
            if restore is None
            else partial(restore.start_citizen, report)
        )
        return RunningIsland(settings, credentials, deadline, start, grace_s)


def _apply_hold(island: EmbeddedIsland, restore: Restore, hold: bool | None) -> None:
    """Apply `hold` to an island that an earlier call may have restored."""
    state = island._running.server.citizen.state
    origin = restore.check_origin(Path(str(state.settings.storage)), state.identity.republic)
    is_held = state.applied_log.replica.is_held
    if hold is False and origin.hold and is_held:
        island.release()
    elif hold and not is_held:
        warnings.warn(
            f"island {island.name!r} was restored earlier and is not held, so its timers and runs "
            f"continue. To restore it again with hold=True, delete {state.settings.storage}",
            TimersPending,
            stacklevel=3,
        )


class Abandoned(Exception):
    """The caller stopped waiting for the island to start, for example after Ctrl-C."""


@contextmanager
def shown_if_slow(task: str, show: bool | None) -> Iterator[Callable[[str], None]]:
    """Show progress like `display`, but only after `DELAY_S`.

    A fast start prints nothing and avoids importing the display code.

    After the block exits, the yielded function raises `Abandoned` to abort the reporting thread's
    work.
    """
    ended = threading.Event()
    latest = "opening its files"

    def report(text: str) -> None:
        nonlocal latest
        if ended.is_set():
            raise Abandoned
        latest = text

    def run() -> None:
        if not ended.wait(DELAY_S):
            with display(task, show) as update:
                update(latest)
                while not ended.wait(_REFRESH_INTERVAL_S):
                    update(latest)

    thread = threading.Thread(target=run, name="paxos_ray progress", daemon=True)
    thread.start()
    try:
        yield report
    finally:
        ended.set()
        thread.join()
