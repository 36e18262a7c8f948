"""`Island`, the public handle to an island.

The administrative methods import their modules lazily. Most processes only call the island's
objects, and their first call should not wait for the citizen and storage code to load.
"""

import contextlib
import os
import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from paxos_ray.client import blocking
from paxos_ray.client.client import Client
from paxos_ray.client.live_iterator import seconds_of
from paxos_ray.core.government import Government
from paxos_ray.durable.island_actors import IslandActors
from paxos_ray.island.control import ATTEMPT_TIMEOUT_S, RETRY_DELAY_S, Control
from paxos_ray.island.events import read_events, tell_coordinator
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.machines.values.checks import Duration, flag, integer, text
from paxos_ray.released_names import keep_names
from paxos_ray.retry import Deadline
from paxos_ray.system.logs import log
from paxos_ray.wire.calls import Call
from paxos_ray.wire.errors import (
    IslandReplaced,
    IslandShutDown,
    NotAdmitted,
    TimedOut,
    shut_down_error,
)
from paxos_ray.wire.events import IslandEvent, event_now
from paxos_ray.wire.reports import Progress
from paxos_ray.wire.requests import RaiseLevel
from paxos_ray.wire.settings import Autoscale
from paxos_ray.wire.signing import Credentials

if TYPE_CHECKING:
    from paxos_ray.island.recovery_plan import Prospect
    from paxos_ray.island.status import IslandStatus
    from paxos_ray.storage.backups.backup_file import Backup


_SETTINGS_TIMEOUT_S = 30.0
_SERVE_POLL_INTERVAL_S = 1.0
_SCRUB_CHECK_TIMEOUT_S = 4.0
_RELEASE_TIMEOUT_S = 1.0  # to end this process's session before a shutdown
# How much later the coordinator may respond than the citizens it queries.
_COORDINATOR_DELAY_S = 2.0


embedded_islands: dict[str, Callable[[str | bytes | None], Island]] = {}
"""Maps each island embedded in this process to a function from secret to handle."""


class Island(IslandActors):
    """A handle to an island, as returned by `launch`, `embed` and `attach`.

    An island on Ray outlives the driver that launched it, and you can pass its handle to tasks and
    actors.

    Attributes:
        name: The island's name.

    Example:
        ```python
        island = paxos_ray.launch("shop")
        sold = island.counter("sold")
        print(sold.increment())  # 1
        ```

    #### Embedded islands

    An embedded island stops when its program exits. Other processes connect to it with
    `attach(name, storage=...)`. Its `scale`, `autoscale`, `renew`, `stop_renewal`, `recover` and
    `singleton` methods raise `ClusterTooSmall`.

    #### Handle lifetime

    A handle stays bound to the island it was created for, even after a recovery. Once that island
    is shut down, all calls through the handle or its object handles raise `IslandShutDown`. They
    never reach another island with the same name.
    """

    def __init__(self, name: str, client: Client) -> None:
        self.name = name
        self._client = client
        self._control = Control(client)

    def __repr__(self) -> str:
        return f"Island({self.name!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return Island, (self.name, self._client)

    @property
    def credentials(self) -> Credentials:
        """Proof that this process knows the island's secret.

        Every handle contains the credentials, even when pickled.
        """
        return self._client.credentials

    def government(self, timeout_s: Duration = 30.0) -> Government:
        """Return the latest government known to the coordinator.

        Args:
            timeout_s: Maximum time to wait for a government, in seconds. Defaults to 30.

        Raises:
            TimedOut: No government was available in time.
            InvalidArgument: `timeout_s` is invalid.
        """
        timeout_s = seconds_of(timeout_s)
        deadline = Deadline(timeout_s)
        news = -1
        while True:
            progress = self._control.progress(deadline, news)
            if progress.government is not None:
                return progress.government
            if deadline.expired:
                raise TimedOut(f"island {self.name!r} did not elect a leader in {timeout_s:g} s")
            news = progress.news

    def status(self, *, digests: bool = False, timeout_s: Duration = 30.0) -> "IslandStatus":
        """Return the status of the island and each of its citizens.

        Args:
            digests: Whether to include the SHA-256 of each citizen's state, which is slow for large
                states. Defaults to False.
            timeout_s: Maximum time to wait, in seconds. Defaults to 30.

        Raises:
            TimedOut: The coordinator did not respond in time.
            IslandShutDown: The island has been shut down.
            UpgradeNeeded: The coordinator's release is too old to report the status.
            InvalidArgument: `timeout_s` is invalid.
        """
        from paxos_ray.island.status import status_from_report

        timeout_s = seconds_of(timeout_s)
        deadline = Deadline(timeout_s)
        limit_s = timeout_s / 2  # citizens that respond later are left out of the status
        if not digests:
            limit_s = min(limit_s, ATTEMPT_TIMEOUT_S - _COORDINATOR_DELAY_S)
        attempt_s = limit_s + _COORDINATOR_DELAY_S
        report = self._control.survey(deadline, digests, limit_s, attempt_s)
        if report.release is None and not report.is_embedded:
            from paxos_ray.transport.older_releases import refuse_older_island

            refuse_older_island(self._client.link)
        return status_from_report(self.name, report)

    def events(self, *, timeout_s: Duration = 30.0) -> tuple[IslandEvent, ...]:
        """Return the island's event history, oldest first.

        Events cover failures, elections, pauses, replacements, scaling, backups and alarms. This
        method works without a majority.

        Args:
            timeout_s: Maximum time to wait, in seconds. Defaults to 30.

        Raises:
            TimedOut: The coordinator did not respond in time.
            IslandShutDown: The island has been shut down.
            InvalidArgument: `timeout_s` is invalid.

        #### Retention and logging

        The island keeps at most 500 events and drops the most repetitive ones first. Each event is
        copied to every citizen after 0.2 s, and written to disk on a stored island. Events
        therefore survive the loss of the coordinator and a recovery, but they are not included in
        backups or archives.

        The coordinator also writes the events it observes to the `paxos_ray` logger, one per line,
        with control characters escaped as in Python.
        """
        return read_events(self._control, Deadline(seconds_of(timeout_s)))

    def settled(self, timeout_s: Duration = 30.0) -> "IslandStatus":
        """Wait until the island is at its target size and all citizens are in sync.

        Citizens are in sync when they have applied the same entries, which may never happen while
        clients are writing.

        Args:
            timeout_s: Maximum time to wait, in seconds. Defaults to 30.

        Returns:
            The island's status, including digests.

        Raises:
            TimedOut: The island did not settle in time.
            InvalidArgument: `timeout_s` is invalid.
        """
        timeout_s = seconds_of(timeout_s)
        deadline = Deadline(timeout_s)
        digests = False  # digests are slow, so request them last
        while True:
            left_s = deadline.left_s(at_least=0.1)
            status = self.status(digests=digests, timeout_s=left_s)
            applied = {citizen.applied for citizen in status.citizens}
            if status.shaped and len(applied) == 1 and None not in applied:
                if digests:
                    return status
                digests = True
                continue
            digests = False
            if deadline.expired:
                raise TimedOut(
                    f"island {self.name!r} has not settled in {timeout_s:g} s; its citizens have "
                    "applied the log up to: "
                    + ", ".join(f"{c.id} {c.applied}" for c in status.citizens)
                )
            blocking.sleep(RETRY_DELAY_S)

    def scale(
        self,
        citizens: int,
        *,
        leaving: Sequence[str] = (),
        timeout_s: Duration = 120.0,
        progress: bool | None = None,
    ) -> Government:
        """Grow or shrink the island, and wait until it reaches the new size.

        Calling this method turns off `autoscale`.

        Args:
            citizens: The new number of citizens.
            leaving: IDs of the citizens to remove first when shrinking. May include the leader.
            timeout_s: Maximum time to wait, in seconds. Resets whenever a state copy makes
                progress. Defaults to 120.
            progress: Whether to show progress on stderr. By default, shows it on a terminal.

        Returns:
            The government of the resized island.

        Raises:
            TimedOut: The island did not reach the new size in time. It continues scaling.
            Superseded: Another target size was set in the meantime.
            NotEnoughCitizens: Too few citizens would remain.
            ClusterTooSmall: The new citizens do not fit on the cluster.
            IslandShutDown: The island has been shut down.
            InvalidArgument: An argument is invalid.

        #### Disk space

        A stored island grows only onto nodes with enough disk space for its state. The check
        ignores large values and is skipped for states smaller than about 50 MB.
        """
        from paxos_ray.coordinator.membership.nodes import check_size
        from paxos_ray.island import checks

        citizens = integer("citizens", citizens, least=1)
        timeout_s = seconds_of(timeout_s)
        deadline = Deadline(timeout_s)
        current = self._control.progress(deadline)
        checks.check_releases(self._client, deadline)
        government, settings = current.government, current.settings
        seats = 1 if government is None else len(government.parliament)
        checks.check_shrinking(self.name, citizens, seats, settings)
        if citizens > current.target.citizens:
            check_size(citizens, settings)
            checks.check_disks(self._control, settings, citizens, deadline)
        if leaving:
            leaving = checks.check_leaving(leaving, government, current.target.citizens - citizens)
            checks.check_only_voter(leaving, government, citizens)
        target = self._control.set_size(current.target, deadline, citizens, tuple(leaving))
        task = f"island {self.name!r} to {citizens} citizens"
        return self._control.await_target(task, target, timeout_s, progress)

    def autoscale(self, autoscale: Autoscale | None, *, timeout_s: Duration = 30.0) -> None:
        """Automatically adjust the number of citizens to the read rate.

        Returns once the coordinator has received the policy. `status` shows the policy and which
        citizens are being added or removed.

        Args:
            autoscale: The autoscaling policy, or None to stop autoscaling and keep the current
                size.
            timeout_s: Maximum time to wait, in seconds. Defaults to 30.

        Raises:
            ClusterTooSmall: The policy's maximum does not fit on the cluster.
            TimedOut: The coordinator did not respond in time.
            Superseded: Another target size was set in the meantime.
            IslandShutDown: The island has been shut down.
            InvalidArgument: An argument is invalid.
        """
        from paxos_ray.island import checks

        deadline = Deadline(seconds_of(timeout_s))
        current = self._control.progress(deadline)
        if autoscale is not None:
            checks.check_releases(self._client, deadline)
            checks.check_autoscale(autoscale, current.settings)
        self._control.set_autoscale(current.target, deadline, autoscale)

    def renew(
        self, *, timeout_s: Duration = 600.0, progress: bool | None = None, keep_level: bool = False
    ) -> Government:
        """Perform a rolling upgrade to the paxos_ray version now installed on the nodes.

        Citizens are replaced one at a time, leader last, and each leaves only after a new citizen
        has caught up. Next, the coordinator and its deputies are restarted. Clients notice only two
        short pauses, one for the leader and one for the coordinator. Finally, durable actor hosts
        are replaced as in a deployment, which waits for their running turns. Detached steps and
        singletons keep running unchanged.

        If this call is interrupted, the island continues replacing its citizens until you call
        `stop_renewal`, but it keeps its feature level. If the new processes run different releases,
        the call logs a warning that names their nodes.

        Args:
            timeout_s: Maximum time to wait, in seconds. Extended while a state copy makes progress
                and while hosts wait for turns. Defaults to 600.
            progress: Whether to show progress on stderr. By default, shows it on a terminal.
            keep_level: Whether to keep the current feature level until `raise_level` is called, so
                that you can still roll back. This lasts through restarts and later renewals. By
                default, the level rises once all citizens support a higher one.

        Returns:
            The government after the renewal.

        Raises:
            TimedOut: The renewal did not finish in time. The island continues replacing its
                citizens until `stop_renewal` is called, and the level rises unless it is kept.
                Calling `renew` again replaces every citizen that exists at that point.
            UpgradeNeeded: A citizen is not running this release or the one before it.
                Nothing is changed, and the message lists other ways to upgrade. Also raised if a
                node's release is too old for the island's feature level, which ends the renewal.
            NotEnoughCitizens: The island has only one voter, as it does with one or two citizens.
            InvalidClass: A new host cannot start.
            ClusterTooSmall: An additional citizen does not fit on the cluster.
            Superseded: The renewal was stopped, or another target size was set in the meantime.
            IslandShutDown: The island has been shut down.
            InvalidArgument: An argument is invalid.

        #### Interrupts

        After `KeyboardInterrupt` or `SystemExit`, the call tries for up to five seconds to keep the
        feature level, so that you can still roll back. It ignores any further Ctrl-C meanwhile. It
        then raises the original exception, with a note that says whether it succeeded. If there is
        no higher level to rise to, it keeps nothing and adds no such note.

        The level is kept until the next `renew` without `keep_level` completes, or until
        `raise_level`. Only `raise_level` ends it if you pass `keep_level` before or afterward, or
        if you launch the stored island on another cluster.
        """
        from paxos_ray.island.level_keeping import LevelKeeper
        from paxos_ray.island.renewal import renew_island, report_outcome, warn_of_kept_level

        timeout_s, keep_level = seconds_of(timeout_s), flag("keep_level", keep_level)
        with LevelKeeper(self._control, is_permanent=keep_level) as keeper:
            government = self.government(timeout_s)
            renewed = renew_island(self._control, government, timeout_s, progress, keeper)
        status = self.status()
        report_outcome(self._control, status)
        if not keep_level:
            warn_of_kept_level(status)
        return renewed

    def stop_renewal(self, *, timeout_s: Duration = 120.0) -> bool:
        """Stop a renewal from replacing more citizens, even if another program started it.

        Citizens that were already replaced stay, and a replacement that is still joining leaves
        again. The coordinator is restarted, so clients notice a short pause. A `renew` call that is
        still waiting raises `Superseded`. Call `renew` again to finish the upgrade or, after
        reinstalling the earlier release, to roll it back. Stopping does not change whether the
        feature level is kept.

        Args:
            timeout_s: Maximum time to wait for the island to return to its size, in seconds.
                Defaults to 120.

        Returns:
            Whether a renewal was replacing citizens.

        Raises:
            TimedOut: The island did not respond or return to its size in time.
            Superseded: Another target size was set, or another renewal started, in the meantime.
            IslandShutDown: The island has been shut down.
            InvalidArgument: `timeout_s` is invalid.
        """
        from paxos_ray.island.process_renewal import stop_replacing

        timeout_s = seconds_of(timeout_s)
        return stop_replacing(self._control, timeout_s, Deadline(timeout_s))

    def raise_level(self, *, timeout_s: Duration = 30.0) -> int:
        """Commit to an upgrade by raising a feature level that `renew` has kept.

        The level is kept by `renew(keep_level=True)` or by an interrupted `renew`. Raising it
        enables the new release's features. It cannot be undone: afterward, the only way back to the
        earlier release is to restore a backup. Calling it again changes nothing.

        Args:
            timeout_s: Maximum time to wait, in seconds. Defaults to 30.

        Returns:
            The feature level that is now in use.

        Raises:
            UpgradeNeeded: A citizen or the coordinator still runs an earlier release. Nothing is
                changed.
            TimedOut: A citizen or the coordinator did not respond in time. The level may still
                rise.
            IslandShutDown: The island has been shut down.
            InvalidArgument: `timeout_s` is invalid.
        """
        timeout_s = seconds_of(timeout_s)
        deadline = Deadline(timeout_s)
        while (level := self._control.request(RaiseLevel(), deadline)) is None:
            if deadline.expired:
                raise TimedOut(
                    f"island {self.name!r} did not raise its feature level in {timeout_s:g} s, "
                    "which requires all its citizens to respond"
                )
            blocking.sleep(RETRY_DELAY_S)
        return level

    def recover(
        self,
        *,
        accept_loss: bool = False,
        abandon_silent: bool = False,
        label_selector: Mapping[str, str] | None = None,
        timeout_s: Duration = 120.0,
        progress: bool | None = None,
    ) -> "Prospect":
        """Rebuild the island from its surviving citizens.

        See `paxos_ray.recover` for details and exceptions.

        Args:
            accept_loss: Whether to recover even if data may be lost. Defaults to False.
            abandon_silent: Whether to treat unresponsive citizens as lost. Defaults to False.
            label_selector: The nodes that the island may run on from now on, or `{}` for all nodes.
                By default, the island keeps its selector.
            timeout_s: Maximum time to wait, in seconds. Defaults to 120.
            progress: Whether to show progress on stderr. By default, shows it on a terminal.

        Returns:
            A description of the recovery.
        """
        from paxos_ray.island.recovery import recover_with_credentials

        self._client.link.check()
        return recover_with_credentials(
            self.name,
            self.credentials,
            accept_loss,
            abandon_silent,
            timeout_s,
            progress,
            label_selector,
        )

    def backup(
        self,
        target: str | os.PathLike[str],
        *,
        timeout_s: Duration = 120.0,
        progress: bool | None = None,
        encrypt_to: str | Sequence[str] | None = None,
    ) -> "Backup":
        """Write the island's entire state to a file while the island keeps running.

        The backup contains every write acknowledged before this call. To restore it, pass it to
        `paxos_ray.restore`, or to `embed` as `from_backup`.

        Args:
            target: A path on this machine or a URL such as `s3://bucket/shop.backup`. Pipes and
                devices are not supported. An existing file is replaced once the new one is
                complete. If the target is an existing directory or ends with `/`, the file is named
                after the island and the time.
            timeout_s: How long to wait for a citizen that has the state, or for an unresponsive
                store, in seconds. A backup that is making progress can take longer. Defaults to
                120.
            progress: Whether to show progress on stderr. By default, shows it on a terminal.
            encrypt_to: An age public key or a list of them. Defaults to the island's `encrypt_to`.
                An encrypted backup rewrites all large values.

        Returns:
            A description of the backup.

        Raises:
            StorageError: The store did not respond in time, or the file cannot be written.
            TimedOut: The island did not supply its state in time.
            UpgradeNeeded: The island's release is too old for this backup.
            IslandShutDown: The island has been shut down.
            InvalidArgument: An argument is invalid.

        Warns:
            ValuesMissing: The island has lost large map values. Everything else is backed up.

        #### Requirements

        A URL requires `pip install fsspec` and the fsspec backend for its scheme, and the backup is
        staged in `TMPDIR`. A citizen other than the leader supplies the state, in pieces that pass
        through Ray's object store. That citizen needs extra memory for values that change during
        the backup. An embedded island does not need Ray.

        #### On-disk state

        A backup of on-disk state reflects the moment the backup finishes, and it resumes if the
        citizen restarts. If that citizen's file has lost rows, the backup logs a warning and starts
        over with another citizen. If every citizen's file has lost rows, it raises `StorageError`.
        This check needs space for the keys in `TMPDIR`, and is skipped with a warning if there is
        not enough.

        #### Large maps

        Large map values are stored in a directory next to the file, or next to its target if the
        file is a symbolic link. The directory has the file's name plus `.values`. It contains every
        value that the backup references, even if the key was overwritten in the meantime.

        A later backup to the same file writes only new or damaged values, and deletes unused ones
        once it is complete. It waits while another backup is using the directory. If a value exists
        but cannot be read, the backup starts over until `timeout_s` expires.
        """
        from paxos_ray.island.backups.writing import write_backup
        from paxos_ray.storage.locations import store_timeout

        with store_timeout(max(seconds_of(timeout_s), 1.0)):  # even with 0, a request needs time
            return write_backup(self._client, target, seconds_of(timeout_s), progress, encrypt_to)

    def release(self, *, timeout_s: Duration = 30.0) -> bool:
        """Start the hosts, timers and messages of an island restored with `hold=True`.

        Everything that came due during the hold runs now. A periodic timer fires once for all of
        its missed times. Releasing an island cannot be undone.

        Args:
            timeout_s: Maximum time to wait, in seconds. Defaults to 30.

        Returns:
            Whether the island was held.

        Raises:
            TimedOut: The island did not respond in time.
            OutcomeUnknown: The release may or may not have taken effect.
            IslandShutDown: The island has been shut down.
            InvalidArgument: `timeout_s` is invalid.

        #### While an island is held

        No timers fire, even in replicated classes, and new messages queue behind the old ones.
        Calling, deploying or scaling durable actors raises `IslandHeld`. Log time still advances,
        so sessions, leases and keys with a time to live expire as usual. The hold is part of the
        state, so it survives restarts.

        You can start, signal and cancel runs, but these operations take effect only on release.
        Until then, a cancelled run shows its old state in all listings. Its unfinished steps may
        restart before the cancellation reaches it.
        """
        timeout_s = seconds_of(timeout_s)
        was_held: bool = self._client.write((REGISTRY, "release", ())).result(timeout_s)
        return was_held

    def serve_forever(self) -> None:
        """Block until the island is shut down or the program is interrupted.

        An embedded island works only while its program is running, and it never keeps the program
        alive. Make this the last call in a program that only serves timers, schedules and open
        runs. It also starts the hosts of any groups that the program has not used. An island on Ray
        does not need this call.

        Raises:
            StorageError: An embedded island stopped because of a problem with its files.
        """
        with contextlib.suppress(IslandShutDown):
            while True:
                with contextlib.suppress(TimedOut):
                    self._control.progress(Deadline(ATTEMPT_TIMEOUT_S))
                blocking.sleep(_SERVE_POLL_INTERVAL_S)

    def shutdown(
        self, timeout_s: Duration = 30.0, *, archive: bool = True, progress: bool | None = None
    ) -> None:
        """Stop all of the island's actors.

        The state is lost unless the island is stored. To restart a stored island, call `launch`
        with the same name and `storage`. To delete it, call `paxos_ray.erase`. A second `shutdown`
        does nothing, even if a new island has taken the name.

        Args:
            timeout_s: Maximum time to wait, in seconds, with the exceptions below. Defaults to 30.
            archive: Whether to flush the rest of the log to the island's archive, if it has one.
                Defaults to True.
            progress: Whether to show progress on stderr. By default, shows it on a terminal.

        Raises:
            TimedOut: The shutdown did not finish in time.
            StorageError: The archive could not be flushed.
            RayNotInitialised: This process is not connected to Ray.
            InvalidArgument: An argument is invalid.

        #### Stored islands

        The citizens first write their final state, however long that takes: `timeout_s` resets
        whenever they make progress. If they stall for that long, they are killed with a warning. No
        data is lost, but the next launch proceeds as it would after a crash.

        #### Archives

        The log is flushed to the archive before the shutdown, and again at the end for entries that
        arrived in between. Each flush has its own `timeout_s`. If either fails, the island keeps
        running, and a `StorageError` or `TimedOut` describes what the archive may be missing. If
        the second flush fails, clients must `attach` again. Fix the problem and call `shutdown`
        again, or pass `archive=False` to give up those writes.

        If none of the island's processes respond, only the process that launched it knows whether
        it has an archive. Any other process just logs a warning and stops the island, as does a
        process without the island's secret.

        #### Embedded islands

        An embedded island first waits for running work, for up to the `grace_s` passed to `embed`.
        That time does not count toward `timeout_s`. Call this method before closing clients that
        steps use. The island then stops and releases its folder, and `embed` or `launch` can
        restart it. Writes missing from the archive stay in the island's files and are archived at
        the next start.
        """
        from paxos_ray.island.archives.flush import needed_flush
        from paxos_ray.island.shutdown import kill_actors, save_all

        client, limit_s, archive = self._client, seconds_of(timeout_s), flag("archive", archive)
        deadline = Deadline(limit_s)
        current: Progress | None = None
        error: Exception | None = None
        try:
            client.check()
            current = self._control.progress(deadline)
        except (IslandShutDown, NotAdmitted, TimedOut) as raised:
            error = raised  # any program on the cluster can still kill the island's actors
        final_flush: Callable[[], None] | None = None
        flush = (
            needed_flush(self.name, client.coordinator, current, error, limit_s)
            if archive
            else None
        )
        if flush is not None:
            flush.first()
            final_flush = flush.final
            deadline = Deadline(limit_s)
        if current is not None and current.settings.storage is not None:
            began = time.monotonic()
            self._warn_of_pending_scrub(min(limit_s, _SCRUB_CHECK_TIMEOUT_S))
            deadline.postpone(time.monotonic() - began)
            with contextlib.suppress(IslandShutDown, NotAdmitted, TimedOut):
                event = event_now("shutdown", "info", "The island is being shut down on request.")
                tell_coordinator(self._control, event)
                client.release(_RELEASE_TIMEOUT_S)
                save_all(client.link, current, deadline, progress)
        if not isinstance(client.closed_by, IslandReplaced):
            kill_actors(self.name, client.coordinator, deadline.left_s(at_least=1.0), final_flush)
            client.close(shut_down_error(self.name))

    def _warn_of_pending_scrub(self, timeout_s: float) -> None:
        with contextlib.suppress(Exception):  # an island of any release must be able to shut down
            citizens = self.status(timeout_s=timeout_s).citizens
            if any(citizen.scrub_pending_s is not None for citizen in citizens):
                log.warning(
                    "the files of island %s may still contain erased data. Launch it again, and "
                    "keep it running until its status shows no pending scrub",
                    self.name,
                )

    def singleton(
        self,
        name: str,
        cls: type,
        /,
        *args: Any,
        ray_options: Mapping[str, Any] | None = None,
        **kwargs: Any,
    ) -> Any:
        """Get or create a named Ray actor that has a single instance in the cluster.

        Ray restarts the actor with the same arguments whenever its process or node is lost. It
        stops when the island shuts down, or when you pass its handle to `ray.kill`.

        Args:
            name: The singleton's name.
            cls: The plain class to instantiate if no singleton has this name.
            *args: Positional arguments for the constructor.
            ray_options: Arguments for Ray's `options`, such as `{"num_cpus": 1}`.
            **kwargs: Keyword arguments for the constructor.

        Returns:
            A Ray actor handle, which you call as usual: `scheduler.submit.remote(job)`.

        Raises:
            TimedOut: The island did not respond in time.
            IslandShutDown: The island has been shut down.
            RayNotInitialised: This process is not connected to Ray.
            InvalidArgument: An argument is invalid.

        #### Failover and fencing

        The actor holds the island lock `singleton NAME` for as long as it exists. An actor on a
        partitioned node exits within 8 s, and only then does its successor start. A successor
        starts immediately after a process dies, and at most 10 s after Ray gives up on a node. A
        short `session_ms` reduces both the 8 s and the 10 s.

        The actor's `fencing_token` attribute is higher than any predecessor's, and is already set
        in `__init__`.

        #### Constructor arguments

        This call waits for the values of arguments that are ObjectRefs. The arguments outlive this
        program. Arguments over 64 KiB are kept in the large map `singleton NAME`, and therefore in
        storage and backups, until the next singleton with this name starts or you clear the map.

        #### Constructor errors

        A constructor that raises is retried in a new process, with exponential backoff from 0.25 s
        to 30 s. Errors are logged, and counted in the map `failed singletons`. A constructor that
        has never succeeded gets three attempts in total. After the last one, calls raise Ray's
        `ActorDiedError` and the name becomes available again.
        """
        from paxos_ray.island.singleton import singleton

        self._client.link.check()
        options = {} if ray_options is None else ray_options
        name = text("a singleton's name", name)
        settings = self._control.progress(Deadline(_SETTINGS_TIMEOUT_S)).settings
        return singleton(self.name, self, name, cls, args, kwargs, options, settings.session_ms)

    def ask(
        self, method: str, deadline: float, *arguments: Any, step_s: float = ATTEMPT_TIMEOUT_S
    ) -> Any:
        """Call a coordinator method and return its result.

        Args:
            method: The method's name.
            deadline: When to give up, as a `time.monotonic()` value.
            *arguments: The method's arguments.
            step_s: How long to wait for a response before retrying, in seconds. Defaults to 10.

        Raises:
            TimedOut: The deadline passed.
            IslandShutDown: The island has been shut down.
            RayNotInitialised: This process is not connected to Ray.
        """
        limit = Deadline(deadline - time.monotonic())
        return self._control.ask(Call(method, arguments), limit, attempt_s=step_s)


def attach_on_ray(name: str, credentials: Credentials) -> Island:
    """Implement `attach` for an island on the connected Ray cluster."""
    from paxos_ray.transport.lookup import NoCoordinator
    from paxos_ray.transport.ray_calls import unknown
    from paxos_ray.transport.registry import client

    try:
        return Island(name, client(name, credentials))
    except NoCoordinator:
        raise unknown(name) from None


keep_names(__name__)
