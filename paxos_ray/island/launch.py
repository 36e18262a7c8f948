"""The `launch` and `restore` functions, which validate arguments for `launcher`."""

from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from datetime import datetime, timedelta
from pathlib import Path
from typing import Literal, TypedDict, Unpack

from paxos_ray.client.live_iterator import seconds_of
from paxos_ray.core.position import Position
from paxos_ray.handles.island_objects import check_quota_bytes
from paxos_ray.island.archives.options import archive_of, parse_restore_options, parse_retention
from paxos_ray.island.island import Island
from paxos_ray.island.launcher import Launcher
from paxos_ray.island.names import check_name, directory_of
from paxos_ray.island.stored_launch import Omitted, for_next_launch, parse_create
from paxos_ray.machines.user_code.applications import refuse_in_import
from paxos_ray.machines.values.checks import Duration, flag, integer, milliseconds, seconds
from paxos_ray.released_names import keep_names
from paxos_ray.retry import Deadline
from paxos_ray.storage.backups.encryption import (
    KeySources,
    PrivateKeys,
    new_naming_key,
    parse_recipients,
)
from paxos_ray.storage.locations import source_of, url_of
from paxos_ray.storage.owner import without_visitors
from paxos_ray.storage.paths import PathName
from paxos_ray.wire.labels import checked_selector
from paxos_ray.wire.settings import (
    AUDIT_S,
    SESSION_LEAST_MS,
    SESSION_MS,
    Autoscale,
    Limits,
    Settings,
    TargetSize,
)
from paxos_ray.wire.signing import credentials_of


def launch(
    name: str,
    citizens: int = 3,
    *,
    parliament_size: int = 5,
    parliament_floor: int = 3,
    num_cpus: float | None = None,
    record: PathName | None = None,
    limits: Limits | None = None,
    audit_s: Duration = AUDIT_S,
    session_ms: Duration = SESSION_MS,
    autoscale: Autoscale | None = None,
    secret: str | bytes | None = None,
    lines: bool = True,
    ports: tuple[int, int] | None = None,
    storage: PathName | None = None,
    create: bool | None = None,
    storage_sync: bool = True,
    storage_shared: bool = False,
    archive: PathName | Literal[False] | None = None,
    keep: timedelta | float | None = None,
    from_backup: PathName | None = None,
    at: datetime | Position | str | None = None,
    timeout_s: Duration = 120.0,
    progress: bool | None = None,
    get_if_exists: bool = False,
    accept_loss: bool = False,
    hold: bool | None = None,
    quota_bytes: int | None = None,
    label_selector: Mapping[str, str] | None = None,
    encrypt_to: str | Sequence[str] | Literal[False] | None = None,
    decrypt_with: KeySources | None = None,
) -> Island:
    """Start an island on the connected Ray cluster.

    Waits until every citizen (replica) has caught up and the parliament (the voting citizens) has
    reached its full size. If launching a new island fails, no processes are left behind.

    Args:
        name: The island's name, which is cluster-wide: jobs in all Ray namespaces share it. Must be
            non-empty and contain no slash.
        citizens: The number of replicas. Defaults to 3.
        parliament_size: The maximum number of voters. Must be odd. Defaults to 5.
        parliament_floor: The size below which the parliament never shrinks. Must be odd. Defaults
            to 3.
        num_cpus: The number of CPUs that each citizen reserves in Ray. By default, a citizen
            reserves none, so it can be replaced on a full cluster, and only avoids nodes that have
            no CPUs.
        record: A directory where each citizen records all of its input and output, in a file on its
            own node, for `paxos_ray.simulation.replay`. By default, nothing is recorded.
        limits: The per-process memory limits. Defaults to `Limits()`.
        audit_s: How often to compare the citizens' states if anything was written, in seconds. 0
            disables the comparison. Defaults to 30.
        session_ms: How long a client can be silent before its session expires and its locks and
            leases are released, in milliseconds. Defaults to 60,000.
        autoscale: A policy that adjusts the number of citizens to the read rate. `citizens` must be
            within its bounds. By default, the size is fixed.
        secret: A secret of at least 16 bytes that clients need in order to call the island.
            Defaults to the `PAXOS_RAY_SECRET` environment variable, if set.
        lines: Whether the island's processes and clients use direct connections, which are several
            times as fast as Ray calls. They fall back to Ray where there is no connection. Defaults
            to True.
        ports: The first and last port that direct connections may use, for firewalls. Each citizen,
            each host, the coordinator and each deputy need one port on their node. By default,
            uses any free port.
        storage: A directory on the nodes' local disks in which to persist the island, so that it
            outlives its processes and the cluster. If an island with this name is stored there, it
            resumes. By default, the state is kept only in memory.
        create: Whether to create an empty island if no node has its files. If False, waits up to
            `timeout_s` for nodes that have them and then raises `MissingFiles`. Use False in
            production, where those nodes may join late. False requires `storage` and cannot be
            combined with `from_backup`. By default, creates one unless this cluster has had an
            island in that directory that `erase` did not delete.
        storage_sync: Whether to fsync writes before acknowledging them. If False, a write survives
            the exit of all processes but may not survive a power failure. Must be False if
            `storage` is in memory (tmpfs). Defaults to True.
        storage_shared: Whether to allow `storage` on a file server that several nodes share, such
            as an NFS or FUSE mount. Defaults to False.
        archive: A directory shared by all nodes, or a URL in an object store such as S3. The log
            and state are written there continuously, so that `restore` can recover any point in
            time, even on another cluster. By default, nothing is archived. A stored island that
            has had an archive needs one on every start, or False to start without it.
        keep: The archive's retention period, such as `timedelta(days=30)`. A bare number means
            seconds. Older history is deleted every ten minutes. Defaults to the last value of a
            stored island or of the archive that a restore continues, or else 7 days.
        from_backup: The path or URL of a backup or archive that provides the new island's initial
            state. See `restore`.
        at: The point in the `from_backup` archive to restore. Defaults to the latest.
        timeout_s: Maximum time to wait, in seconds, including for nodes that have a stored island's
            files. Time to read stored or restored state is added based on its size, and the timeout
            resets whenever a new citizen's state copy makes progress. Defaults to 120.
        progress: Whether to show progress on stderr. By default, shows it on a terminal.
        get_if_exists: Whether to return an existing island as `attach` does. It must have any
            `storage`, `archive` and `encrypt_to` that you pass, and the other arguments except
            `secret` are ignored. This lets a program restart, or run twice concurrently. If the
            island is being launched or recovered, waits for that to finish. Defaults to False.
        accept_loss: Whether to restore an archive even if calls that originally succeeded fail on
            replay, for example because a module changed. Also allows missing large values, and a
            backup that is missing rows because it was copied from a damaged file. Defaults to
            False, which raises `StorageError` in these cases.
        hold: Whether to keep a restored island from running hosts, timers and messages. See
            `restore`.
        quota_bytes: The state size at which further growth is rejected. See `Island.set_quota`. By
            default, a new island has no quota, and a stored or restored island keeps its own.
        label_selector: The nodes that the island may run on, in Ray's syntax, such as
            `{"pool": "island"}` or `{"ray.io/market-type": "!spot"}`. Defaults to all nodes.
        encrypt_to: An age public key or a list of them. The archive and backups are encrypted so
            that any one of the private keys can restore them. Requires the `encryption` extra on
            every node. Defaults to the keys of a stored island's last start, or of `from_backup`.
            False turns encryption off.
        decrypt_with: The age private key for `from_backup`, the path of a key file, or a list of
            them. Private keys never leave this process.

    Returns:
        A handle to the island.

    Raises:
        NameTaken: The island already exists. With `get_if_exists`, this is raised only if the
            island is missing the requested storage, archive or encryption, or has permanently lost
            its coordinator. Its citizens may then still hold data, which `recover` brings back.
        RayNotInitialised: This process is not connected to Ray.
        ClusterTooSmall: The island does not fit on the cluster.
        CannotRecord: A node cannot write to the `record` directory.
        TimedOut: The island was not ready in time.
        StorageError: The storage directory, archive or backup cannot be used. Also raised if a
            stored island's `archive` is omitted or has writes that the files are missing.
        MissingFiles: Too few of a stored island's files were found.
        NotAdmitted: `secret` does not match a stored island's secret.
        NotEnoughCitizens: `citizens` is too low for a stored island's voters.
        UpgradeNeeded: The paxos_ray version on the nodes is too old.
        InvalidArgument: An argument is invalid.

    Warns:
        FewCitizens: The death of one citizen could lose data or stop writes.
        SharedNodes: The cluster has several nodes, and losing one could stop writes.
        SharedDisk: The island is stored on only one node, or nodes share a file server.
        NotStored: `storage` or `archive` is in a container's own filesystem.
        ShortRetention: `keep` is a bare number that amounts to less than a day.
        UserWarning: `get_if_exists` found an island that was launched from another explicitly named
            Ray namespace.

    Example:
        ```python
        island = paxos_ray.launch("shop", citizens=3, storage="~/islands", get_if_exists=True)
        print(island.counter("sold").increment(2))  # 2
        ```

    #### Stored islands

    With `storage`, an acknowledged write is on the disks of a majority. Nodes that cannot run a
    citizen, such as a head node without CPUs, do not need the directory.

    A stored island resumes with the size and options passed to this call. `citizens` must be at
    least `parliament_floor`, or the island's previous number of voters if that is lower. An island
    created by `embed` can resume this way too, once its program has exited, provided that its
    folder is on a node. If the folder is only on this machine, `launch` raises `StorageError`.

    #### Shared and remote storage

    A file server must support locks and retain synced data. Without `storage_shared`, `launch`
    warns with `SharedDisk` if two nodes share a file server, and rejects the directory if more than
    half of the nodes do.

    An archive URL requires `pip install fsspec` and the fsspec backend for its scheme. Each copy of
    the state is staged in `TMPDIR` on a citizen's node.

    #### Placement

    `label_selector` applies to the citizens, the coordinator, its deputies, and hosts whose
    `ray_options` request no resources. It never applies to Ray tasks or detached steps. By default,
    non-spot nodes without accelerators are preferred. New citizens form a majority on spot nodes
    only if all workers are spot nodes. A selector that accepts only spot nodes disables the alarm
    about them.

    #### Replacing silent voters

    Above `parliament_floor`, a silent voter is removed within seconds. At the floor, a stored
    island waits before starting a replacement: 5 s, plus one second for each 30 MB of a citizen's
    files, up to ten minutes. A voter that returns before its replacement has the state keeps its
    seat. With more than 1 GiB of files and `storage_sync`, this is true even after its node
    reboots.
    """
    refuse_in_import("launch")
    name = check_name(name)
    get_if_exists = flag("get_if_exists", get_if_exists)
    citizens = integer("citizens", citizens, least=1)
    credentials_of(name, secret)  # raises if the secret is too short
    record_directory = directory_of(record, name)
    timeout_s = seconds_of(timeout_s)
    settings = Settings(
        parliament_size,
        parliament_floor,
        num_cpus=num_cpus or 0.0,
        record=record_directory,
        limits=Limits() if limits is None else limits,
        audit_s=seconds("audit_s", audit_s),
        session_ms=milliseconds("session_ms", session_ms, SESSION_LEAST_MS),
        lines=lines,
        ports=ports,
        storage=directory_of(storage, name, "storage"),
        storage_sync=storage_sync,
        archive=archive_of(archive),
        keep_s=parse_retention(keep, has_archive=bool(archive)),
        island=name,
        encrypt_to=() if encrypt_to is False else parse_recipients(encrypt_to),
        naming_key=new_naming_key() if encrypt_to else "",
        is_num_cpus_given=num_cpus is not None,
        label_selector=checked_selector(label_selector),
    )
    if create is not None:
        create = parse_create(create, settings, from_backup)
    moment, accept_loss, hold = parse_restore_options(from_backup, at, accept_loss, hold)
    if settings.storage is not None:
        settings = for_next_launch(settings, None)
    launcher = Launcher(
        name,
        secret,
        settings,
        target=TargetSize(1, citizens, autoscale),
        allow_shared=flag("storage_shared", storage_shared),
        timeout_s=timeout_s,
        deadline=Deadline(timeout_s),
        progress=progress,
        restore_from=None if from_backup is None else (source_of(from_backup), moment),
        accept_loss=accept_loss,
        hold=hold,
        private_keys=PrivateKeys(decrypt_with),
        omitted=Omitted(archive is None, encrypt_to is None, keep is None),
        create=create,
        quota_bytes=check_quota_bytes(quota_bytes),
    )
    with nullcontext() if settings.storage is None else without_visitors(Path(settings.storage)):
        return launcher.run(get_if_exists=get_if_exists)


class LaunchOptions(TypedDict, total=False):
    """The options that `restore` passes on to `launch`."""

    parliament_size: int
    parliament_floor: int
    num_cpus: float | None
    record: PathName | None
    limits: Limits | None
    audit_s: Duration
    session_ms: Duration
    autoscale: Autoscale | None
    secret: str | bytes | None
    lines: bool
    ports: tuple[int, int] | None
    storage: PathName | None
    storage_sync: bool
    storage_shared: bool
    archive: PathName | Literal[False] | None
    keep: timedelta | float | None
    encrypt_to: str | Sequence[str] | Literal[False] | None
    decrypt_with: KeySources | None
    timeout_s: Duration
    progress: bool | None
    get_if_exists: bool
    accept_loss: bool
    quota_bytes: int | None
    label_selector: Mapping[str, str] | None


def restore(
    name: str,
    backup: PathName,
    citizens: int = 3,
    *,
    at: datetime | Position | str | None = None,
    hold: bool | None = None,
    **options: Unpack[LaunchOptions],
) -> Island:
    """Launch an island from a backup or an archive.

    Objects, the quota and log time carry over. Locks are released when their holders' sessions
    expire. New log positions are higher than the old ones, so watches and streams can resume.

    Args:
        name: The new island's name. No island with this name may be running or stored in `storage`.
        backup: A file written by `Island.backup`, or an island's archive. Either can be a path on
            this machine or a URL.
        citizens: The number of replicas. Defaults to 3.
        at: The point in an archive to restore: a `datetime` (local time if naive) or a log
            position. Either can be a string, such as `"2026-01-31 15:00"` or `"5/17"`. `archived`
            lists what is available. Defaults to the latest point.
        hold: If True, no durable actor hosts start, no timers fire and no messages are delivered
            until `Island.release`. Use this to inspect past state. Defaults to None, which acts
            like False but may warn. A backup of a held island is always restored as held.
        **options: Other `launch` arguments. The secret must match the original island's.

    Returns:
        A handle to the new island.

    Raises:
        StorageError: The backup cannot be read or does not contain `at`, in which case nothing is
            launched. Also raised if a large value is damaged or missing, or a replayed call fails.
        PaxosError: Any other error that `launch` raises.

    Warns:
        TimersPending: `hold` is None, and timers or messages are pending. The warning is issued
            before any host starts.
        ValuesMissing: `accept_loss` is True, and the backup's directory of large values, or a file
            in it, is missing. The keys remain, but reading them raises `ValueLost`.

    #### The original island

    The restored island is a new island, so handles to the original do not work with it. Handles
    stored in durable actor state refer to the new island. If you pass the source archive as
    `archive`, the new island continues it. In that case, an original that is still running stops
    archiving within ten seconds.

    #### Workflows

    Every workflow step that finished after the backup runs again. It keeps its `call_id` only if
    its run had started before the backup and was not still queued.

    #### Interrupted restores

    If a restore is interrupted, run it again. Until it completes, no client can reach the island,
    and `launch` rejects its `storage`.

    #### On-disk state

    A backup of on-disk state is read twice, first to verify it. Without `storage`, it must fit
    entirely in memory. If the first citizen has too little disk space or memory for such a state,
    `restore` raises `StorageError` and leaves nothing behind. If there is not enough disk space for
    the other citizens, it raises `ClusterTooSmall`.

    #### Replay failures

    A replayed call can fail because a module has changed. See `accept_loss` in `launch`. Backups
    can contain calls to replay too, if a large object of a replicated class changed after its last
    checkpoint. If the Python version differs, the error then tells you to restore the backup once
    with the old version.
    """
    url_of(backup)  # with None, `launch` would create an empty island
    return launch(name, citizens, from_backup=backup, at=at, hold=hold, **options)


keep_names(__name__)
