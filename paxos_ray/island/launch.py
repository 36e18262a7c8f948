"""`launch`: creates an island, or returns the existing one."""

from __future__ import annotations

import contextlib
import time
import uuid
import warnings
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.live_iterator import seconds_of
from paxos_ray.coordinator.coordinator import create
from paxos_ray.coordinator.membership import placement
from paxos_ray.coordinator.membership.joining import FOUNDER
from paxos_ray.core.position import Position
from paxos_ray.island import checks, restoring
from paxos_ray.island.archive import check_archive, keep_of, moment_of
from paxos_ray.island.backup import read
from paxos_ray.island.control import AGAIN_S, STEP_S, Control, summary
from paxos_ray.island.island import Island, attach
from paxos_ray.island.large_values import spread_values
from paxos_ray.island.recovery import first_identity, launch_first, marker
from paxos_ray.island.shutdown import kill_actors
from paxos_ray.island.stored import (
    await_files,
    for_next_launch,
    killed_on_error,
    start_error,
    started,
    without_coordinator,
)
from paxos_ray.machines.values.checks import Duration, flag, integer, milliseconds, seconds
from paxos_ray.released_names import keep_names
from paxos_ray.storage.inventory import RestartPlan
from paxos_ray.storage.locations import source_of, url_of
from paxos_ray.storage.paths import PathName
from paxos_ray.transport.ray_calls import names
from paxos_ray.transport.registry import client, connect
from paxos_ray.wire.errors import (
    InvalidArgument,
    IslandShutDown,
    NameTaken,
    NotStored,
    RecoveryRefused,
    StorageError,
    TimedOut,
    UnknownIsland,
)
from paxos_ray.wire.reports import Progress
from paxos_ray.wire.settings import (
    AUDIT_S,
    CITIZEN,
    COORDINATOR,
    KEEP_S,
    RECOVERY,
    SESSION_LEAST_MS,
    SESSION_MS,
    Autoscale,
    Limits,
    Settings,
    TargetSize,
)
from paxos_ray.wire.signing import Credentials, credentials_of
from paxos_ray.wire.urls import redact_url

_ENDING_S = 5.0  # a shutdown ends the citizens within this time after the coordinator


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
) -> Island:
    """Create the island `name` with `citizens` replicas. Return it when all of them have caught up
    and the parliament (the citizens that vote) has its size.

    - `parliament_size`: how many citizens vote, at most. An odd number.
    - `parliament_floor`: the parliament never shrinks below this. An odd number.
    - `num_cpus`: the CPUs that each citizen reserves in Ray. By default 0 on a cluster of one node,
      and a small share on a larger one.
    - `record`: a directory. Each citizen records all its input and output in a file below it, on
      its own node, for `paxos_ray.simulation.replay`.
    - `limits`: how many bytes each process holds at most.
    - `audit_s`: how often the states of the citizens are compared, in seconds, if anything was
      written. With 0 they never are.
    - `session_ms`: when a client has been silent for this many milliseconds, its session expires,
      and its locks and leases are released.
    - `autoscale`: rules by which the number of citizens then follows the rate of reads. `citizens`
      must be within their bounds.
    - `secret`: at least 16 bytes, which a client needs to call the island. By default the
      environment variable `PAXOS_RAY_SECRET`, if it is set.
    - `lines`: whether the island's processes and its clients call each other by connections of
      their own, which is several times as fast as by Ray. Where there is no connection, they use
      Ray.
    - `ports`: the first and last port that these connections may use, for firewalls. Each citizen
      needs one on its node, and so does the coordinator. By default any free port.
    - `storage`: a directory, on local disks of the nodes. The island is stored there, and survives
      the end of all its processes and of the cluster: an acknowledged write is on the disks of a
      majority. If an island of this name is stored there, it goes on where it was, with the size
      and the options given now.
    - `storage_sync`: with False, a write is acknowledged before it is on the disks. It then
      survives the end of all processes, but perhaps not a loss of power.
    - `storage_shared`: allows a filesystem on a server that all nodes share.
    - `archive`: the path or the URL of a folder, which needs `pip install 'paxos-ray[archive]'`.
      The island's log and state are written there all the time, so that `restore` can bring back
      any moment, also on another cluster.
    - `keep`: how long each moment stays in the archive: a `timedelta`, or a number of seconds.
    - `from_backup`: the path or the URL of a backup, or of an archive: the new island begins with
      its state. See `restore`.
    - `at`: the moment of that archive to bring back.
    - `accept_loss`: restore that archive even if calls in its log fail that did not before, as when
      a module has changed. Otherwise that raises `StorageError`.
    - `timeout_s`: how long to wait, in seconds. A stored island waits that long for nodes that have
      its files.
    - `progress`: whether to show progress on stderr, by default if that is a terminal.
    - `get_if_exists`: if the island exists, return it as `attach` does, and ignore all other
      arguments except `secret`. So a program can be restarted, or run twice at once. If the island
      is being launched or recovered, the call waits for that. Warns with `NotStored` if it is not
      stored or archived as this call asks for.

    Raises `NameTaken` if the island exists. With `get_if_exists`, it does so only if the island has
    lost its coordinator for good: its citizens may still hold data, which `recover` brings back.
    Raises `InvalidArgument`, `RayNotInitialised`, `ClusterTooSmall`, `CannotRecord`, `TimedOut`;
    for a stored island also `StorageError`, `MissingFiles`, `NotAdmitted`, and `NotEnoughCitizens`
    if it has more voters than `citizens`. After an error, no processes of a new island are left.

    Warns with `FewCitizens` if the death of one citizen can lose data or stop writes, and with
    `SharedNodes` if the cluster has several nodes, and the loss of one of them can stop writes, and
    with `SharedDisk` if an island is stored on one node only.
    """
    name = checks.check_name(name)
    get_if_exists = flag("get_if_exists", get_if_exists)
    citizens = integer("citizens", citizens, least=1)
    credentials_of(name, secret)  # raises an error if it is too short
    directory = checks.directory_of(record, name)
    timeout_s = seconds_of(timeout_s)
    settings = Settings(
        parliament_size,
        parliament_floor,
        num_cpus=num_cpus or 0.0,
        record=directory,
        limits=Limits() if limits is None else limits,
        audit_s=seconds("audit_s", audit_s),
        session_ms=milliseconds("session_ms", session_ms, SESSION_LEAST_MS),
        lines=lines,
        ports=ports,
        storage=checks.directory_of(storage, name, "storage"),
        storage_sync=storage_sync,
        archive=checks.archive_of(archive),
        keep_s=keep_of(keep),
        island=name,
    )
    moment = moment_of(at)
    if moment is not None and from_backup is None:
        raise InvalidArgument("at needs from_backup, the archive that has the moment")
    if flag("accept_loss", accept_loss) and from_backup is None:
        raise InvalidArgument("accept_loss needs from_backup: for a stored island, use recover")
    if settings.storage is not None:
        settings = for_next_launch(settings, None)
    new = _New(
        name,
        secret,
        settings,
        target=TargetSize(1, citizens, autoscale),
        shared=flag("storage_shared", storage_shared),
        deadline=time.monotonic() + timeout_s,
        progress=progress,
        begin=None if from_backup is None else (source_of(from_backup), moment),
        accept_loss=bool(accept_loss),
    )
    return new.launch(num_cpus is None, get_if_exists)


def restore(
    name: str,
    backup: PathName,
    citizens: int = 3,
    *,
    at: datetime | Position | str | None = None,
    **options: Any,
) -> Island:
    """Launch the island `name` with the state in `backup`: a file that `Island.backup` has written,
    or the archive of an island.

    `backup` is a path on this machine, or a URL. `at` is the moment of an archive to bring back, by
    default the last one: a `datetime`, in local time if it has no time zone, or a position of the
    log. Both can be text, such as `"2026-01-31 15:00"` or `"5/17"`. `archived` shows what there is.

    `options` are the other arguments of `launch`. With the same archive as `archive`, the new
    island continues it. The secret must be that of the island that was backed up. Its objects, log
    time and watched positions go on; its locks are released when the sessions of their holders
    expire. It is a new island: handles of the old one do not work, and an island of this name must
    not run or be stored in the directory `storage`. If a restore is interrupted, run it again.

    Raises `StorageError` if the backup cannot be read or does not have that moment, and the errors
    of `launch`."""
    url_of(backup)  # with None, `launch` would begin with nothing
    return launch(name, citizens, from_backup=backup, at=at, **options)


@dataclass(frozen=True, slots=True)
class _New:
    """An island to launch. Each method returns it when it has its target size. After an error, no
    processes are left."""

    name: str
    secret: str | bytes | None
    settings: Settings
    target: TargetSize
    shared: bool
    deadline: float
    progress: bool | None
    accept_loss: bool
    begin: tuple[str, datetime | Position | None] | None
    """The backup to begin with, or the archive and the moment in it; None if there is none."""

    def launch(self, any_share: bool, get_if_exists: bool) -> Island:
        """Start the island, or return the present one with `get_if_exists`. With `any_share`, its
        citizens reserve the default share of CPUs."""
        name = self.name
        with contextlib.suppress(RecoveryRefused):
            restoring.end_interrupted(name, credentials_of(name, self.secret))
        while True:
            found = _existing(name, self.secret, self.deadline) if get_if_exists else None
            if found is not None:
                island, present = found
                self._compare(present)
                return island
            try:
                there = names(name)
                if RECOVERY in there:
                    raise _taken(name, "is being recovered on this cluster")
                if COORDINATOR in there:
                    raise _taken(name, "runs on this cluster already")
                new = self
                if any_share:
                    settings = replace(self.settings, num_cpus=placement.default_share())
                    new = replace(self, settings=settings)
                checks.check_cluster(new.settings, self.target)
                return new.start() if self.begin is None else new.start_with(*self.begin)
            except RecoveryRefused:
                if not get_if_exists:
                    raise _taken(name, "is being started on this cluster") from None
            except NameTaken:  # another process may have just launched it: look again
                if not get_if_exists:
                    raise

    def _compare(self, present: Settings) -> None:
        """Warn if the running island, which has the settings `present`, does not keep its state
        where it was asked to."""
        for option in ("storage", "archive"):
            asked, there = getattr(self.settings, option), getattr(present, option)
            if asked not in (None, there):
                where = "has none" if there is None else f"has {redact_url(there)}"
                warnings.warn(
                    f"island {self.name!r} is running already and goes on as it is: you have asked "
                    f"for {option} in {redact_url(asked)}, and it {where}. Shut it down first to "
                    "change that",
                    NotStored,
                    stacklevel=4,
                )

    def start(self) -> Island:
        """Start the stored island of that name, or a new one."""
        name, settings = self.name, self.settings
        credentials = credentials_of(name, self.secret)
        if settings.storage is not None:
            with marker(name):
                stored = await_files(name, settings, credentials, self.shared, self.deadline)
                if stored is not None:
                    seats = len(stored.government.parliament)
                    checks.check_shrinking(name, self.target.citizens, seats, settings)
                    check_archive(settings, stored.republic)
                    own = self._start_again(stored, credentials.under(stored.republic))
            if stored is not None:
                return self._grown(own)
        check_archive(settings)
        republic = uuid.uuid4().hex
        credentials = credentials.under(republic)
        coordinator = self._create(republic, credentials)
        own = client(name, credentials, coordinator)
        # Other clients learn it from the coordinator.
        own.flow_control.widen(settings.limits.client_bytes)
        return self._grown(own, new=True)

    def _start_again(self, stored: RestartPlan, credentials: Credentials) -> Client:
        """Start the processes of a stored island."""
        shape = for_next_launch(self.settings, stored), self.target
        with started(self.name, stored, *shape, credentials, self.deadline):
            place = placement.for_coordinator(self.name, self.settings.num_cpus)
            create(self.name, stored.republic, *shape, place, credentials)
            return connect(self.name, credentials)

    def start_with(self, source: str, moment: datetime | Position | None) -> Island:
        """Start the first citizen with the state in a backup, or in an archive at some moment, and
        a coordinator, which adds the others. See `restoring`."""
        name, settings = self.name, self.settings
        check_archive(settings, source=source)
        republic = uuid.uuid4().hex
        credentials = credentials_of(name, self.secret).under(republic)
        identity, shape = first_identity(republic, self.accept_loss), (settings, self.target)
        with marker(name):
            if any(each != RECOVERY for each in names(name)):
                raise _taken(name, "runs on this cluster already")
            with restoring.marked(name, settings, self.shared):
                state, folder = read(source, moment, self.secret, credentials)
                first = launch_first(name, credentials, identity, shape, None, state, self.deadline)
                with killed_on_error(name, [first]):
                    values = restoring.finish(name, first, folder)
            with killed_on_error(name, [first]):
                self._create(republic, credentials)
            own = connect(name, credentials)
        return self._grown(own, then=partial(spread_values, own, folder, values))

    def _create(self, republic: str, credentials: Credentials) -> Any:
        """Create the coordinator. Raises `NameTaken`."""
        name, settings = self.name, self.settings
        place = placement.for_coordinator(name, settings.num_cpus)
        try:
            return create(name, republic, settings, self.target, place, credentials)
        except ValueError:
            raise _taken(name, "runs on this cluster already") from None

    def _grown(
        self, own: Client, new: bool = False, then: Callable[[], None] | None = None
    ) -> Island:
        """Wait until the island has its target size, and `then` call that function."""
        control = Control(own)

        def look(news: int) -> Progress:
            progress = control.progress(self.deadline + STEP_S, news)
            for line in progress.underway if progress.government is None else ():
                if line.startswith(f"{FOUNDER} could not be started: "):  # it is not tried again
                    why = line.partition("; each citizen needs")[0]
                    if isinstance(error := start_error(FOUNDER, why), StorageError):
                        raise error
            return progress

        try:
            if new:
                control.ask("found", self.deadline)
            left_s = max(0.0, self.deadline - time.monotonic())
            what = f"launch of island {self.name!r}"
            control.await_shape(what, self.target, left_s, self.progress, look)
            if then is not None:
                then()
        except BaseException:
            with contextlib.suppress(Exception):
                kill_actors(self.name, own.coordinator, 10.0)
            raise
        return Island(self.name, own)


def _taken(name: str, why: str) -> NameTaken:
    return NameTaken(
        f"an island named {name!r} {why}: attach to it, or launch it with get_if_exists "
        "(--get-if-exists)"
    )


# -- an existing island ----------------------------------------------------------------------


def _existing(
    name: str, secret: str | bytes | None, deadline: float
) -> tuple[Island, Settings] | None:
    """The island `name` with its settings, once its launch has succeeded; None if there is none.
    Raises `TimedOut`.

    Raises `NameTaken` if there are citizens without a coordinator: a new island of this name would
    hide their data."""
    patience_until = time.monotonic() + _ENDING_S
    while True:
        late = "is being recovered"
        try:
            island = attach(name, secret=secret)
            seen: Progress = island.ask("progress", deadline)
            if _is_founded(seen):
                return island, seen.settings
            late = f"is still being launched: {summary(seen)}"
        except (UnknownIsland, IslandShutDown):  # perhaps its launch has just failed
            left = names(name)
            if not any(each.startswith((CITIZEN, COORDINATOR, RECOVERY)) for each in left):
                return None
            if COORDINATOR in left or RECOVERY in left:
                patience_until = time.monotonic() + _ENDING_S
            elif time.monotonic() > patience_until:
                raise without_coordinator(name) from None
        if time.monotonic() > deadline:
            raise TimedOut(f"island {name!r} {late}")
        time.sleep(AGAIN_S)


def _is_founded(seen: Progress) -> bool:
    """Whether the parliament has reached its floor. Until then the launch can still fail, and all
    that was written would be lost."""
    seats = 0 if seen.government is None else len(seen.government.parliament)
    return seats >= min(seen.settings.parliament_floor, seen.settings.seats(seen.target.citizens))


keep_names(__name__)
