"""`Island`, the public handle of an island.

The methods that operate an island import their modules lazily. Most processes only
call its objects, and their first call should not wait for the code of citizens and storage."""

from __future__ import annotations

import contextlib
import logging
import os
import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from paxos_ray.client.client import Client
from paxos_ray.client.live_iterator import seconds_of
from paxos_ray.core.government import Government
from paxos_ray.durable.island_actors import IslandActors
from paxos_ray.island.control import ATTEMPT_TIMEOUT_S, RETRY_DELAY_S, Control, with_grace
from paxos_ray.island.events import read_events, tell_coordinator
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.machines.values.checks import Duration, flag, integer, text
from paxos_ray.released_names import keep_names
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import (
    IslandReplaced,
    IslandShutDown,
    NotAdmitted,
    NotEnoughCitizens,
    TimedOut,
    shut_down_error,
)
from paxos_ray.wire.events import IslandEvent, event_now
from paxos_ray.wire.reports import IslandReport, Progress
from paxos_ray.wire.settings import Autoscale
from paxos_ray.wire.signing import Credentials

if TYPE_CHECKING:
    from paxos_ray.island.recovery_plan import Prospect
    from paxos_ray.island.status import IslandStatus
    from paxos_ray.storage.backups.backup_file import Backup

log = logging.getLogger("paxos_ray")

_SETTINGS_TIMEOUT_S = 30.0
_SERVE_POLL_INTERVAL_S = 1.0
_SCRUB_CHECK_TIMEOUT_S = 4.0
_RELEASE_TIMEOUT_S = 1.0  # to end this process's session before a shutdown
_COORDINATOR_DELAY_S = (
    2.0  # the coordinator may answer this much later than the citizens that it asks
)


embedded_islands: dict[str, Callable[[str | bytes | None], Island]] = {}
"""For each island that this process has embedded: returns its handle, given the secret."""


class Island(IslandActors):
    """A handle of an island. `launch`, `embed` and `attach` return it.

    An island on Ray continues when the driver that launched it ends, and you can pass its handle to
    tasks and actors. An embedded island stops with its program, and other processes reach it with
    `attach(name, storage=...)`. It raises `ClusterTooSmall` for `scale`, `autoscale`, `renew`,
    `recover` and `singleton`.

    The handle stays with the island that had the name when the handle was made, also after a
    recovery. After that island is shut down, all calls through the handle, and through the handles
    of its objects, raise `IslandShutDown`. They never reach another island of the same name.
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
    def authority(self) -> Credentials:
        """An alias of `credentials`."""
        return self.credentials

    @property
    def credentials(self) -> Credentials:
        """The proof that this process knows the island's secret. Credentials are part of each
        handle, including a pickled one."""
        return self._client.credentials

    def government(self, timeout_s: Duration = 30.0) -> Government:
        """The latest government that the coordinator knows. Raises `InvalidArgument`, and
        `TimedOut` if there is none within `timeout_s` seconds."""
        timeout_s = seconds_of(timeout_s)
        deadline = Deadline(timeout_s)
        news = -1
        while True:
            progress = self._control.progress(deadline, news)
            if progress.government is not None:
                return progress.government
            if deadline.expired:
                raise TimedOut(f"island {self.name!r} has elected no leader in {timeout_s:g} s")
            news = progress.news

    def status(self, *, digests: bool = False, timeout_s: Duration = 30.0) -> IslandStatus:
        """The status of the island and of each citizen. Raises `TimedOut`, `IslandShutDown`,
        `InvalidArgument`.

        With `digests`, it includes the SHA-256 of each citizen's state. For a large state, that
        takes a while.
        """
        from paxos_ray.island.status import status_from_report

        timeout_s = seconds_of(timeout_s)
        deadline = Deadline(timeout_s)
        limit_s = timeout_s / 2  # for the citizens: a later answer is left out of the status
        if not digests:
            limit_s = min(limit_s, ATTEMPT_TIMEOUT_S - _COORDINATOR_DELAY_S)
        attempt_s = limit_s + _COORDINATOR_DELAY_S
        report: IslandReport = self._control.ask(
            "survey", deadline, digests, limit_s, attempt_s=attempt_s
        )
        return status_from_report(self.name, report)

    def events(self, *, timeout_s: Duration = 30.0) -> tuple[IslandEvent, ...]:
        """What has happened to the island, the oldest first: failures, elections, pauses,
        replacements, scaling, backups and alarms. This needs no majority.

        At most 500 events are kept; those that repeat most are dropped first. Each citizen gets a
        copy of an event after 0.2 s, and keeps it on disk if the island is stored. So events
        survive the coordinator and a recovery, but they are not in backups or archives. The
        coordinator also writes those that it notices to the logger `paxos_ray`, each on one line,
        with control characters escaped as in Python.

        Raises `TimedOut`, `IslandShutDown`, `InvalidArgument`."""
        return read_events(self._control, Deadline(seconds_of(timeout_s)))

    def settled(self, timeout_s: Duration = 30.0) -> IslandStatus:
        """Wait until the island has its target size and all citizens have applied the same entries.
        Return its status, with digests.

        While clients write, this may never be the case. Raises `TimedOut`, `InvalidArgument`.
        """
        timeout_s = seconds_of(timeout_s)
        deadline = Deadline(timeout_s)
        digests = False  # they take a while, so they are requested last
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
            time.sleep(RETRY_DELAY_S)

    def scale(
        self,
        citizens: int,
        *,
        leaving: Sequence[str] = (),
        timeout_s: Duration = 120.0,
        progress: bool | None = None,
    ) -> Government:
        """Grow or shrink the island to `citizens`. Wait until it has that size, and return its
        government.

        When the island shrinks, the citizens with the ids in `leaving` are removed first, even the
        leader. This call ends `autoscale`. `progress` says whether to show progress on stderr, by
        default if that is a terminal.

        A stored island grows only onto nodes whose disks have room for its state. That check leaves
        out large values, and states of less than about 50 MB.

        Raises `TimedOut` after `timeout_s` seconds: the island then continues to scale. That time
        begins anew whenever a copy of the state advances. Raises `Superseded` if another target
        size was set meanwhile; `InvalidArgument`, `NotEnoughCitizens`, `ClusterTooSmall`,
        `IslandShutDown`.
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
        target = self._control.set_target(
            "want", current.target, deadline, citizens, tuple(leaving)
        )
        task = f"island {self.name!r} to {citizens} citizens"
        return self._control.await_target(task, target, timeout_s, progress)

    def autoscale(self, autoscale: Autoscale | None, *, timeout_s: Duration = 30.0) -> None:
        """From now on, adapt the number of citizens to the rate of reads, by the rules `autoscale`.
        With None, stop that and keep the present number.

        Returns when the coordinator has the rules. `status` shows them, and which citizens are
        being added or removed. Raises `InvalidArgument`, `ClusterTooSmall`, `TimedOut`,
        `Superseded`, `IslandShutDown`.
        """
        from paxos_ray.island import checks

        deadline = Deadline(seconds_of(timeout_s))
        current = self._control.progress(deadline)
        if autoscale is not None:
            checks.check_releases(self._client, deadline)
            checks.check_autoscale(autoscale, current.settings)
        self._control.set_target("autoscale", current.target, deadline, autoscale)

    def renew(self, *, timeout_s: Duration = 600.0, progress: bool | None = None) -> Government:
        """Replace the island's processes by new ones, which run the paxos_ray that is now
        installed on their nodes. Detached steps and singletons go on as they are. Return the
        government when that is done.

        Citizens are replaced one at a time, the leader last: each one leaves after a new citizen
        has caught up. Then the coordinator and its deputy are restarted. Clients only notice two
        short pauses, one for the leader and one for the coordinator. Last, the hosts of durable
        actors are replaced as in a deployment, which waits for their running turns.

        `progress` is as for `scale`. Raises `TimedOut` after `timeout_s` seconds: the island
        continues to replace its citizens, and another `renew` replaces all that exist by then.
        The time limit is put off while a copy of the state advances, and while hosts wait for
        turns. Raises `InvalidClass` if a new host cannot start.
        Raises `NotEnoughCitizens` if the island has only one voter, as with one or two citizens;
        `Superseded`, `IslandShutDown`, `ClusterTooSmall`, `InvalidArgument`.

        The citizens must run this release or one of the two before it. Otherwise this changes
        nothing, and raises `UpgradeNeeded`, which names the other ways to upgrade the island.
        """
        from paxos_ray.coordinator.membership.nodes import check_size
        from paxos_ray.island import checks
        from paxos_ray.island.host_renewal import renew_hosts, restart_starters
        from paxos_ray.island.relay_renewal import restart_older_relays, restart_relays

        timeout_s = seconds_of(timeout_s)
        deadline = Deadline(timeout_s)
        current = self._control.progress(deadline)
        checks.check_releases(self._client, deadline)
        government = self.government(timeout_s)
        old_ids = tuple(government.citizens)
        if len(government.parliament) == 1:
            raise NotEnoughCitizens(
                f"island {self.name!r} has only one voter, which cannot be replaced: scale the "
                "island to three citizens first"
            )
        check_size(len(old_ids) + 1, current.settings)
        checks.check_disks(self._control, current.settings, current.target.citizens + 1, deadline)
        restart_older_relays(self._control, deadline)

        def poll(news: int) -> Progress:
            # Repeated each time, because a restarted coordinator has forgotten the request.
            self._control.ask("renew", with_grace(deadline), old_ids)
            return self._control.progress(with_grace(deadline), news)

        task = f"renewal of island {self.name!r}"
        renewed = self._control.await_target(
            task, current.target, timeout_s, progress, poll, deadline
        )
        restart_starters(self.name)
        restart_relays(self._control, Deadline(deadline.left_s(at_least=ATTEMPT_TIMEOUT_S)))
        renew_hosts(self._client, deadline, progress)
        text = "The renewal is complete: all replicas, the coordinator and its deputy are new."
        tell_coordinator(self._control, event_now("renewal", "info", text))
        return renewed

    def recover(
        self,
        *,
        accept_loss: bool = False,
        abandon_silent: bool = False,
        label_selector: Mapping[str, str] | None = None,
        timeout_s: Duration = 120.0,
        progress: bool | None = None,
    ) -> Prospect:
        """Rebuild the island from its surviving citizens: see `paxos_ray.recover`."""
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
    ) -> Backup:
        """Write the whole state of the island to a file, while it runs. `paxos_ray.restore`
        launches an island with it, and `embed` takes it as `from_backup`. The backup has everything
        that was acknowledged before this call.

        `target` is a path on this machine, or a URL such as `s3://bucket/shop.backup`, which needs
        `pip install fsspec` and the package that fsspec uses for it. An existing file is replaced
        once the new one is complete. If `target` is a folder (it exists or ends with `/`), the file
        is named after the island and the time.

        `encrypt_to` is an age public key or a list of them, and defaults to the island's own
        `encrypt_to`. An encrypted backup rewrites all large values.

        A backup for a URL is first written to `TMPDIR`. `target` cannot be a pipe or a device. A
        citizen other than the leader supplies the state, in pieces that pass through Ray's object
        store, and needs extra memory for the values that change meanwhile. An embedded island
        needs no Ray for that.

        A backup of a state on disk shows the moment of its end, and goes on if its citizen is
        restarted meanwhile. If that citizen's file has lost rows, the backup logs a warning, and
        begins again with another citizen. If all have, it raises `StorageError`. This check needs
        room for the keys in `TMPDIR`, and is left out with a warning if there is none.

        The values of large maps go into a folder beside the file, or beside the target of a
        symbolic link. Its name is that of the file with `.values` added. It has every value that
        the backup refers to, even if its key was overwritten meanwhile. A later backup to the same
        file writes only the values that are new or damaged, and deletes unused ones once it is
        complete. It waits while another backup is using the folder. If a value exists but cannot be
        read, the backup starts over until `timeout_s` has passed.

        `timeout_s` is how long to wait for a citizen that has the state, or for a store that does
        not respond, in seconds. A backup that makes progress can take longer. `progress` is as for
        `scale`. Raises `StorageError` if the store does not respond in time or the file
        cannot be written; `TimedOut`, `UpgradeNeeded`, `IslandShutDown`, `InvalidArgument`. Warns
        with `ValuesMissing` if the island has lost values of large maps, and writes the rest."""
        from paxos_ray.island.backups.writing import write_backup
        from paxos_ray.storage.locations import store_timeout

        with store_timeout(max(seconds_of(timeout_s), 1.0)):  # even with 0, a request needs time
            return write_backup(self._client, target, seconds_of(timeout_s), progress, encrypt_to)

    def release(self, *, timeout_s: Duration = 30.0) -> bool:
        """Start the hosts, timers and messages of an island that was restored with `hold=True`.
        All that has become due meanwhile happens now; a periodic timer fires once for the times
        that it has missed. This cannot be undone.

        Until then, not even the timers of replicated classes fire, and new messages wait behind the
        old ones. Calling, deploying or scaling durable actors raises `IslandHeld`. Log time still
        passes, so sessions, leases and keys with a time to live expire as usual. The hold is part
        of the state, so it lasts through restarts.

        You can start, signal and cancel runs on a held island, but that takes effect only at the
        release. Until then, a cancelled run keeps its old state in all listings. Its unfinished
        steps may begin again before the cancellation reaches it.

        Returns whether the island was held. Raises `TimedOut`, `OutcomeUnknown`,
        `IslandShutDown`, `InvalidArgument`."""
        timeout_s = seconds_of(timeout_s)
        was_held: bool = self._client.write((REGISTRY, "release", ())).result(timeout_s)
        return was_held

    def serve_forever(self) -> None:
        """Wait until the island is shut down, or the program is interrupted.

        An embedded island works only while its program runs, and never keeps that alive. So a
        program that only serves timers, schedules and open runs ends with this call. It also starts
        the hosts of the groups that the program has not used. An island on Ray works without it.

        Raises `StorageError` if an embedded island stops because of its files."""
        with contextlib.suppress(IslandShutDown):
            while True:
                with contextlib.suppress(TimedOut):
                    self._control.progress(Deadline(ATTEMPT_TIMEOUT_S))
                time.sleep(_SERVE_POLL_INTERVAL_S)

    def shutdown(
        self, timeout_s: Duration = 30.0, *, archive: bool = True, progress: bool | None = None
    ) -> None:
        """Stop all actors of the island. Its state is lost, unless the island is stored: then
        `launch` with the same name and `storage` starts it again, and `paxos_ray.erase` deletes it.

        The citizens of a stored island first write their final state, for as long as that takes:
        `timeout_s` begins again whenever they have written more. If they make no progress for that
        long, they are ended with a warning. Nothing is lost then, but the next launch is like one
        after a crash. `progress` is as for `scale`.

        If the island has an archive, the rest of the log is written there first. Entries that
        arrive meanwhile are archived at the end. Each of these steps has its own `timeout_s`. If
        one fails, the island keeps running, and a `StorageError` or `TimedOut` says what the
        archive may lack. After a failure of the second step, its clients must `attach` again. Call
        `shutdown` again when the fault is mended, or with `archive=False` to give up those writes.

        If none of its processes answers, only the process that has launched the island knows
        whether it has an archive. Any other one ends the island with only a warning in the log, and
        so does one that lacks the island's secret.

        An embedded island first waits for running work, for up to the `grace_s` passed to `embed`.
        That time does not count toward `timeout_s`. Call this before closing clients that steps
        use. The island then stops and releases its folder: `embed` or `launch` restarts it. What
        its archive lacks stays in its files, and is archived at the next start.

        A second call does nothing, even if a new island has the name by then. Raises `TimedOut`,
        `RayNotInitialised`, `InvalidArgument`."""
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
            error = raised  # any program on the cluster can end the island's actors nevertheless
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
        """Return the cluster's only Ray actor with this name. If there is none, create it from the
        plain class `cls` and the other arguments. The result is a Ray handle, so call it as
        `scheduler.submit.remote(job)`.

        Ray starts the actor again whenever its process or its node is lost, with the same
        arguments. While it exists, it holds a lock of the island. An actor on a node that is cut
        off ends itself within 8 s, and its successor begins only afterwards. Its attribute
        `fencing_token` is higher than that of all predecessors, and is already set in `__init__`.

        This call waits for the values of ObjectRefs among the arguments. A constructor that raises
        is run again in a new process; if it has never succeeded, three times in all.

        `ray_options` are passed to Ray's `options`, for example `{"num_cpus": 1}`. The actor ends
        with the island, or by `ray.kill(scheduler)`. Raises `InvalidArgument`, `TimedOut`,
        `IslandShutDown`, `RayNotInitialised`.

        The lock is called `singleton NAME`. A successor begins at once after the death of a
        process, and at most 10 s after Ray has given up a node. A short `session_ms` shortens both
        the 8 s and the 10 s.

        The arguments outlive this program. Those above 64 KiB are kept in the large map `singleton
        NAME`, and so in storage and backups, until the next singleton of this name starts or you
        clear that map. An ObjectRef inside an argument causes the warning `NestedObjectRef`.

        Errors of the constructor are logged, and counted in the map `failed singletons`. The pause
        before the next attempt doubles from 0.25 s to 30 s. After the last attempt, calls raise
        Ray's `ActorDiedError`, and the name is free."""
        from paxos_ray.island.singleton import singleton

        self._client.link.check()
        options = {} if ray_options is None else ray_options
        name = text("a singleton's name", name)
        settings = self._control.progress(Deadline(_SETTINGS_TIMEOUT_S)).settings
        return singleton(self.name, self, name, cls, args, kwargs, options, settings.session_ms)

    def ask(
        self, method: str, deadline: float, *arguments: Any, step_s: float = ATTEMPT_TIMEOUT_S
    ) -> Any:
        """Call `method` of the coordinator and return its result. The call is repeated whenever
        there is no answer for `step_s` seconds. Raises `TimedOut` after the `deadline`, which is a
        time of `time.monotonic()`; `IslandShutDown`, `RayNotInitialised`."""
        limit = Deadline(deadline - time.monotonic())
        return self._control.ask(method, limit, *arguments, attempt_s=step_s)


def attach_on_ray(name: str, credentials: Credentials) -> Island:
    """`attach` for an island on the connected Ray cluster."""
    from paxos_ray.transport.ray_calls import unknown
    from paxos_ray.transport.registry import client

    try:
        return Island(name, client(name, credentials))
    except ValueError:
        raise unknown(name) from None


keep_names(__name__)
