"""`launch` and `restore`: their arguments, and their validation. `launcher` does the work."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from datetime import datetime, timedelta
from pathlib import Path
from typing import TypedDict, Unpack

from paxos_ray.client.live_iterator import seconds_of
from paxos_ray.core.position import Position
from paxos_ray.handles.island_objects import check_quota_bytes
from paxos_ray.island.archives.access import archive_of, parse_restore_options, parse_retention
from paxos_ray.island.island import Island
from paxos_ray.island.launcher import Launcher
from paxos_ray.island.names import check_name, directory_of
from paxos_ray.island.stored_launch import for_next_launch, parse_create
from paxos_ray.machines.pickling.applications import refuse_in_import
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
    KEEP_S,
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
    create: bool = True,
    storage_sync: bool = True,
    storage_shared: bool = False,
    archive: PathName | None = None,
    keep: timedelta | float = KEEP_S,
    from_backup: PathName | None = None,
    at: datetime | Position | str | None = None,
    timeout_s: Duration = 120.0,
    progress: bool | None = None,
    get_if_exists: bool = False,
    accept_loss: bool = False,
    hold: bool | None = None,
    quota_bytes: int | None = None,
    label_selector: Mapping[str, str] | None = None,
    encrypt_to: str | Sequence[str] | None = None,
    decrypt_with: KeySources | None = None,
) -> Island:
    """Create the island `name` with `citizens` replicas. Return it when all of them have caught up
    and the parliament (the citizens that vote) has reached its size.

    ```python
    island = paxos_ray.launch("shop", citizens=3, storage="~/islands", get_if_exists=True)
    print(island.counter("sold").increment(2))  # 2
    ```

    - `parliament_size`: how many citizens vote, at most. An odd number.
    - `parliament_floor`: the parliament never shrinks below this. An odd number. Above it, a silent
      voter is removed within seconds. At it, a stored island waits 5 s before it starts a
      replacement, and another second for each 30 MB of a citizen's files, up to ten minutes. A
      voter that returns before its replacement has the state keeps its seat. With more than 1 GiB
      of files and `storage_sync`, that also holds after a reboot of its node.
    - `num_cpus`: the CPUs that each citizen reserves in Ray. By default it reserves none, so that
      it can be replaced on a full cluster, and only avoids nodes that have no CPUs.
    - `label_selector`: the nodes on which the island may run, in Ray's syntax, such as
      `{"pool": "island"}` or `{"ray.io/market-type": "!spot"}`. It applies to the citizens, the
      coordinator and its deputy, and to hosts whose `ray_options` name no resources, but never to
      Ray tasks or detached steps. By default all nodes, of which those without accelerators that
      are not spot come first. New citizens get a majority on spot nodes only if all workers are
      spot. A selector that accepts only spot nodes turns off the alarm about them.
    - `record`: a directory. Each citizen records all its input and output in a file below it, on
      its own node, for `paxos_ray.simulation.replay`.
    - `limits`: the memory limits of each process.
    - `quota_bytes`: the size of the state at which growth is refused, see `Island.set_quota`. With
      None, a new island has no quota, and a stored or restored one keeps its own.
    - `audit_s`: how often the states of the citizens are compared, in seconds, if anything was
      written. With 0 they never are.
    - `session_ms`: when a client has been silent for this many milliseconds, its session expires,
      and its locks and leases are released.
    - `autoscale`: rules by which the number of citizens then follows the rate of reads. `citizens`
      must be within their bounds.
    - `secret`: at least 16 bytes, which a client needs to call the island. By default the
      environment variable `PAXOS_RAY_SECRET`, if it is set.
    - `lines`: whether the island's processes and its clients call each other over direct
      connections, which is several times as fast as through Ray. Where there is no connection, they
      use Ray.
    - `ports`: the first and last port that these connections may use, for firewalls. Each citizen
      and each host needs one on its node, and so do the coordinator and its deputy. By default any
      free port.
    - `storage`: a directory, on local disks of the nodes. The island is stored there, and survives
      the end of all its processes and of the cluster: an acknowledged write is on the disks of a
      majority. If an island of this name is stored there, it resumes from its files, with the size
      and the options given now. `citizens` must then be at least `parliament_floor`, or the number
      of its voters if it had fewer. That includes an island of `embed`, once its program has ended,
      if its folder is on a node. If it is only on this machine, this raises `StorageError`.
      Nodes that can hold no citizen, such as a head without CPUs, do not need the directory.
    - `create`: whether to create an empty island if no node has its files. With False, waits up to
      `timeout_s` for nodes that have them, then raises `MissingFiles`. Use False in production,
      where those nodes may join late. False needs `storage`, and excludes `from_backup`.
    - `storage_sync`: with False, a write is acknowledged before it is on the disks. It then
      survives the end of all processes, but perhaps not a loss of power. Only then can `storage` be
      in memory (tmpfs).
    - `storage_shared`: allows a file server, such as by NFS or FUSE, that several nodes share. It
      must support locks, and keep what was synced. Without this option, `SharedDisk` warns if two
      nodes share one, and the directory is refused if more than half of the nodes do.
    - `archive`: a folder that all nodes share, or a URL in an object store such as S3. The island's
      log and state are written there continuously, so that `restore` can bring back any moment,
      also on another cluster. A URL needs `pip install fsspec`, and the package that fsspec uses
      for it. Each copy of the state then passes through `TMPDIR` on a citizen's node.
    - `keep`: how long each moment stays in the archive, such as `timedelta(days=30)`. A bare number
      means seconds, and warns with `ShortRetention` if it is less than a day. Older moments are
      deleted every ten minutes.
    - `encrypt_to`: an age public key, or a list of them. The archive and backups are encrypted so
      that any one of the private keys can restore them. Needs the `encryption` extra on every node.
    - `decrypt_with`: the age private key for `from_backup`, the path of a key file, or a list of
      them. It never leaves this process.
    - `from_backup`: the path or the URL of a backup, or of an archive: the new island begins with
      its state. See `restore`.
    - `at`: the moment of that archive to bring back.
    - `accept_loss`: restore that archive even if calls in its log fail that originally succeeded,
      for example because a module has changed; or a backup that lacks rows, because it was copied
      from a damaged file. Otherwise these raise `StorageError`.
    - `hold`: whether the restored island runs no hosts, timers and messages. See `restore`.
    - `timeout_s`: how long to wait, in seconds. A stored island waits that long for nodes that have
      its files. Time to read a stored or restored state is added, according to its size. The time
      begins anew whenever a new citizen's copy of the state advances.
    - `progress`: whether to show progress on stderr, by default if that is a terminal.
    - `get_if_exists`: if the island exists, return it as `attach` does, and ignore all other
      arguments except `secret`. So a program can be restarted, or run twice at once. If the island
      is being launched or recovered, the call waits for that. Warns with `NotStored` if it is not
      stored or archived as this call requests.

    Raises `NameTaken` if the island exists. With `get_if_exists`, it does so only if the island has
    lost its coordinator for good: its citizens may still hold data, which `recover` brings back.
    Raises `InvalidArgument`, `RayNotInitialised`, `ClusterTooSmall`, `CannotRecord`, `TimedOut`;
    for a stored island also `StorageError`, `MissingFiles`, `NotAdmitted`, and `NotEnoughCitizens`
    if it has more voters than `citizens`; `UpgradeNeeded` if the paxos_ray on the nodes is too old.
    After an error, no processes of a new island are left.

    Warns with `FewCitizens` if the death of one citizen can lose data or stop writes; with
    `SharedNodes` if the cluster has several nodes and the loss of one of them can stop writes; with
    `SharedDisk` if an island is stored on one node only; and with `NotStored` if `storage` or
    `archive` is in a container's own filesystem.
    """
    refuse_in_import("launch")
    name = check_name(name)
    get_if_exists = flag("get_if_exists", get_if_exists)
    citizens = integer("citizens", citizens, least=1)
    credentials_of(name, secret)  # raises an error if it is too short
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
        keep_s=parse_retention(keep, has_archive=archive is not None),
        island=name,
        encrypt_to=parse_recipients(encrypt_to),
        naming_key="" if encrypt_to is None else new_naming_key(),
        is_num_cpus_given=num_cpus is not None,
        label_selector=checked_selector(label_selector),
    )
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
        may_create=parse_create(create, settings, from_backup),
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
    archive: PathName | None
    keep: timedelta | float
    encrypt_to: str | Sequence[str] | None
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
    """Launch the island `name` with the state in `backup`: a file that `Island.backup` has written,
    or the archive of an island.

    `backup` is a path on this machine, or a URL. `at` is the moment of an archive to bring back, by
    default the last one: a `datetime`, in local time if it has no time zone, or a position of the
    log. Both can be text, such as `"2026-01-31 15:00"` or `"5/17"`. `archived` lists the available
    moments.

    With `hold=True`, durable actors get no hosts, no timer fires and no message is delivered until
    `Island.release`. Use that to look at the past. If you pass neither True nor False, and timers
    or messages are pending, `TimersPending` warns before any host starts. The backup of an island
    that was held is held in any case.

    `options` are the other arguments of `launch`. With the same archive as `archive`, the new
    island continues it, and an original that still runs stops archiving within ten seconds. The
    secret must be that of the island that was backed up. Its objects, quota and log time carry
    over; its locks are released when the sessions of their holders expire. New positions of the log
    are higher than the old ones, so watches and streams can continue.

    It is a new island: handles of the old one do not work, and an island of this name must not run
    or be stored in the directory `storage`. Handles in the states of durable actors refer to the
    new island. If a restore is interrupted, run it again. Until it is complete, no client reaches
    the island, and `launch` refuses its `storage`.

    Every step of a workflow that has finished since the backup runs again. It keeps its `call_id`
    only if its run had begun before the backup, and was not still queued.

    A backup of a state on disk is read twice, first to check it. Without `storage`, all of it must
    fit into memory. If the disk or the memory of the first citizen is too small for such a state,
    this raises `StorageError`, and leaves nothing behind. If the disks have no room for the other
    citizens, the error is `ClusterTooSmall`.

    Warns with `ValuesMissing` if the folder of a backup's large values, or a file in it, is
    missing. The keys stay, but reading them raises `ValueLost`. To refuse such a restore, first
    call `warnings.simplefilter("error", paxos_ray.ValuesMissing)`.

    Raises `StorageError`, and launches nothing, if the backup cannot be read or does not have that
    moment. It also raises this error if a large value is damaged, or if a replayed call fails
    because a module has changed: see `accept_loss` of `launch`. A backup can hold such calls, too,
    for a large object of a replicated class that has changed since its last checkpoint. With
    another Python, the error then tells you to restore it once with the old one. Also raises the
    errors of `launch`."""
    url_of(backup)  # with None, `launch` would create an empty island
    return launch(name, citizens, from_backup=backup, at=at, hold=hold, **options)


keep_names(__name__)
