"""A citizen's reports: its introduction to a coordinator and its part of the status."""

import os
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from paxos_ray.citizen.event_copy import EventCopy
from paxos_ray.citizen.kept_level import kept_level, offered_level
from paxos_ray.citizen.pace import PaceMeter
from paxos_ray.citizen.persistence import Persistence
from paxos_ray.citizen.scrubber import Scrubber
from paxos_ray.citizen.state import CitizenState
from paxos_ray.machines.classes.running_method import RunningMethod, running
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.machines.values.digest import digest
from paxos_ray.serving.reads import LeaderReads, ReplicaQueries
from paxos_ray.storage.disk_space import measure_disk
from paxos_ray.system.frames import frames_of
from paxos_ray.system.logs import log
from paxos_ray.system.resources import free_memory_bytes, resident_bytes
from paxos_ray.wire.reports import CitizenReport, InstallProgress, Introduction
from paxos_ray.wire.settings import TargetSize
from paxos_ray.wire.version import __version__

if TYPE_CHECKING:
    from paxos_ray.citizen.archiver import Archiver

STUCK_AFTER_S = 5.0
"""A method that has run for this many seconds is reported."""

POLL_INTERVAL_S = 0.5

_LOGGED_FRAMES = 8


class StuckMethod(NamedTuple):
    """A method, such as `Orders.place`, that has been running on `object` for `seconds`."""

    object: str
    method: str
    seconds: float


class Watchdog:
    """Detects and logs stuck methods of deployed objects.

    It samples the methods that this process is running, so that calls avoid reading a clock.
    """

    def __init__(self) -> None:
        self.stuck: StuckMethod | None = None
        """The longest-running method, if it has run for at least `STUCK_AFTER_S`."""
        self._since: dict[RunningMethod, float] = {}
        self._log_after_s: dict[RunningMethod, float] = {}

    def check(self, now: float) -> None:
        """Take a sample at time `now`, in seconds.

        A stuck method is logged when it is first detected and whenever its running time doubles.
        """
        threads = {call: thread for thread, call in running.copy().items()}
        self._since = {call: self._since.get(call, now) for call in threads}
        self._log_after_s = {call: self._log_after_s.get(call, STUCK_AFTER_S) for call in threads}
        stuck = []
        for call, since in self._since.items():
            seconds = now - since
            if seconds >= STUCK_AFTER_S:
                stuck.append(StuckMethod(call.object, call.method, seconds))
            if seconds >= self._log_after_s[call]:
                self._log_after_s[call] = 2 * seconds
                frames = reversed(frames_of(threads[call])[:_LOGGED_FRAMES])
                lines = traceback.StackSummary.extract((each, each.f_lineno) for each in frames)
                stack = "".join(lines.format())
                text = "%s of %r has not returned for %.0f s. It is at:\n%s"
                log.warning(text, call.method, call.object, seconds, stack.rstrip())
        self.stuck = max(stuck, key=lambda method: method.seconds, default=None)

    def run(self) -> None:
        """Take samples forever."""
        while True:
            time.sleep(POLL_INTERVAL_S)
            self.check(time.monotonic())


@cache
def watchdog() -> Watchdog:
    """Return this process's watchdog, starting its thread on the first call."""
    started = Watchdog()
    threading.Thread(target=started.run, name="watchdog", daemon=True).start()
    return started


class StatusReporter:
    """Builds a citizen's reports from its state and other components."""

    def __init__(
        self,
        state: CitizenState,
        replica_queries: ReplicaQueries,
        leader_reads: LeaderReads,
        persistence: Persistence | None,
        archiver: Archiver | None,
        catch_up: Callable[[], InstallProgress | None],
        pace: PaceMeter,
        event_copy: EventCopy,
        scrubber: Scrubber | None,
    ) -> None:
        self._state = state
        self._replica_queries = replica_queries
        self._leader_reads = leader_reads
        self._watchdog = watchdog()
        self._persistence = persistence
        self._archiver = archiver
        self._catch_up = catch_up
        self._pace = pace
        self.event_copy = event_copy
        self._scrubber = scrubber
        self._digest_lock = threading.Lock()  # one digest is computed at a time

    def introduce(self, target: TargetSize | None = None) -> Introduction:
        """Return this citizen's introduction to a coordinator, storing `target` if it is newer."""
        state, identity = self._state, self._state.identity
        with state.lock:
            if target is not None and target > state.target:
                state.target = target
                if self._persistence is not None:
                    self._persistence.disk.store_options(state.settings, target)
            government = state.legislator.government
            is_listed = government is not None and government.lists(identity.id, identity.cookie)
            return Introduction(
                identity,
                os.getpid(),
                state.node,
                0 if government is None else government.number,
                state.legislator.inspect().exiled or is_listed,
                state.settings,
                state.target,
                offered_level(state),
                state.ray_address,
                in_pieces=True,
                line=state.line_address,
                hands_over=True,
                release=__version__,
                has_damage=self.event_copy.known.has_damage,
                highest_level=LEVEL,
                keeps_level=bool(kept_level(state)),
            )

    def report_status(self, with_digest: bool) -> CitizenReport:
        """Return this citizen's part of the island's status.

        Digesting a large state is slow, so the digest is computed in the background.
        """
        report = self._locked_report(with_digest)
        if report.storage_file is not None:
            with suppress(OSError):  # the next write reports the error
                total, free, why = measure_disk(Path(report.storage_file).parent)
                report = report._replace(disk_bytes=total, free_disk_bytes=free, disk_problem=why)
        if (unattended := self._state.unattended) is not None:
            began_ms, ended_ms = (self._state.clock.latest - each for each in unattended)
            report = report._replace(unattended_s=(began_ms / 1000, ended_ms / 1000))
        return report._replace(memory_bytes=resident_bytes(), free_memory_bytes=free_memory_bytes())

    def _locked_report(self, with_digest: bool) -> CitizenReport:
        state = self._state
        while not state.lock.wait_until_free(POLL_INTERVAL_S):
            if self._watchdog.stuck is not None:
                return self._report()  # nothing changes while the stuck method holds the lock
        if not with_digest:
            with state.lock:
                if state.maintenance.quota_watch.meter is not None:  # exact for a small state
                    state.maintenance.quota_watch.measure(state.applied_log.replica)
                return self._report()
        with self._digest_lock:
            with state.lock:
                report, future = self._report(), state.maintenance.digest(state.applied_log.replica)
            digests = future.result()
            return report._replace(digest=digests and digest(digests.parts))

    def _report(self) -> CitizenReport:
        legislator, applied_log = self._state.legislator, self._state.applied_log
        view = legislator.inspect()
        stuck_object, stuck_method, stuck_s = self._watchdog.stuck or (None, None, None)
        meter = self._state.maintenance.quota_watch.meter if view.role == "writer" else None
        progress = self._catch_up()
        report = CitizenReport(
            id=view.id,
            pid=os.getpid(),
            node=self._state.node,
            address=self._state.surroundings.address,
            role=view.role,
            top=view.top,
            minimum=view.minimum,
            applied=applied_log.replica.applied,
            digest=None,
            entries=len(legislator.log),
            heft=view.heft,
            log_weight=view.details["log_weight"],
            queued=view.queued,
            queue_weight=view.details["queue_weight"],
            stream_weight=applied_log.tail.weight,
            stream_from=applied_log.tail.earliest,
            event_weight=applied_log.event_feed.ring.weight,
            events_from=applied_log.event_feed.ring.earliest,
            **({} if self._archiver is None else self._archiver.report()),
            sync_s=self._pace.sync_s,
            sessions=applied_log.replica.sessions,
            reads=self._replica_queries.answered,
            linearizable_reads=self._leader_reads.answered,
            writes=applied_log.writes,
            stuck_object=stuck_object,
            stuck_method=stuck_method,
            stuck_s=stuck_s,
            is_held=applied_log.replica.is_held,
            quota_bytes=applied_log.replica.quota.limit,
            is_full=applied_log.replica.quota.is_full,
            state_bytes=None if meter is None else meter.total,
            object_bytes=None if meter is None else meter.largest,
            catch_up=None if progress is None else (progress.doing, progress.read_bytes),
            install_failures=0 if progress is None else progress.failures,
            install_error="" if progress is None else progress.why,
            release=__version__,
            level=applied_log.replica.level,
            offered_level=offered_level(self._state),
            keeps_level=bool(kept_level(self._state)),
            python_needs=self._state.python_needs.found,  # `offered_level` has just updated them
            stores={
                REGISTRY: applied_log.replica.query(REGISTRY, "messages.backlog"),
                **applied_log.replica.query(REGISTRY, "actors"),
            },
        )
        if self._scrubber is not None:
            report = self._scrubber.add_to_report(report)
        return report if self._persistence is None else self._persistence.add_to_report(report)
