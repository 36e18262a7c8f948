"""Schedules by seed and workload."""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from random import Random

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.recording.recorder import Recording
from paxos_ray.simulation.schedules.disks import ScheduleWithDisks
from paxos_ray.simulation.schedules.plan import SchedulePlan
from paxos_ray.simulation.schedules.schedule import Schedule, Summary
from paxos_ray.simulation.schedules.slow import SlowSchedule
from paxos_ray.simulation.workloads.actor_schedule import FAULTS_MS, ActorSchedule
from paxos_ray.simulation.workloads.admission_schedule import AdmissionSchedule
from paxos_ray.simulation.workloads.counter_schedule import CounterSchedule
from paxos_ray.simulation.workloads.limit_schedule import LimitSchedule
from paxos_ray.simulation.workloads.object_schedule import ObjectSchedule
from paxos_ray.simulation.workloads.pinned_schedule import PinnedSchedule
from paxos_ray.simulation.workloads.request_schedule import RequestSchedule
from paxos_ray.simulation.workloads.retention_schedule import RetentionSchedule
from paxos_ray.simulation.workloads.start_schedule import StartSchedule
from paxos_ray.simulation.workloads.workflow_schedule import WorkflowSchedule
from paxos_ray.simulation.world.base import MakeLegislator
from paxos_ray.simulation.world.random_world import RandomWorld
from paxos_ray.storage.paths import PathName, local_path

CUSTOMERS_SHARE = 0.2
"""The share of the seeds for which `Workload.SEED` chooses `Workload.CUSTOMERS`."""

WHOLE_STORED_SHARE = 0.04
"""The share of the schedules of `Workload.STORED` that go on until they have come to rest."""

UPGRADED_STORED_SHARE = 0.1
"""The share of further such schedules, in which the feature level rises while there are runs."""

NO_CITIZENS = "this workload has no citizens that could be replaced, recorded or shrunk"


class Workload(StrEnum):
    """What the clients of a schedule do. Everything else depends on the seed only."""

    SEED = "seed"  # the seed chooses one of the next two
    ENTRIES = "entries"  # write opaque entries
    CUSTOMERS = "customers"  # use counters in sessions
    OBJECTS = "objects"  # use locks, queues, maps and other objects in sessions
    RESTARTS = "restarts"  # write entries, while processes crash and restart from their disks
    ACTORS = "actors"  # call durable actors, whose hosts fail; the island is one atomic log
    SLOW = "slow"  # write large entries, too, while links and processes are slow
    WORKFLOWS = "workflows"  # as `ACTORS`, and start, signal, cancel and retry runs
    LIMITS = "limits"  # as `WORKFLOWS`, with more runs, which compete for limits
    ADMISSION = "admission"  # as `LIMITS`, with short runs that have tenants and priorities
    STARTS = "starts"  # as `ADMISSION`, with limits that come and go, and hosts of two releases
    PINNED = "pinned"  # as `WORKFLOWS`, with many releases, and runs that keep their code
    RETENTION = "retention"  # as `WORKFLOWS`, while failed runs and idle actors expire
    REQUESTS = "requests"  # as `WORKFLOWS`, with callers that join runs and wait for replies
    STORED = "stored"  # as these, with a second replica on a state file, and some upgrades

    @property
    def has_citizens(self) -> bool:
        """Whether the workload's island runs Paxos. Only then can a schedule be recorded or
        shrunk."""
        return self not in _ON_ONE_LOG


def _stored_schedule(seed: int, note: Callable[[str], None] | None) -> ActorSchedule:
    """Most of these are short, so that many can be run."""
    random = Random(f"stored workload of {seed}")
    if (upgrade := Random(f"upgrade of {seed}")).random() < UPGRADED_STORED_SHARE:
        upgraded = upgrade.choice((WorkflowSchedule, RetentionSchedule, PinnedSchedule))(seed, note)
        upgraded.stored_share = 1.0
        upgraded.upgrade_ms = upgrade.randrange(FAULTS_MS // 4, FAULTS_MS)
        return upgraded
    (kind,) = random.choices((ActorSchedule, WorkflowSchedule, LimitSchedule), (4, 3, 1))
    schedule = kind(seed, note)
    schedule.stored_share = 1.0
    if random.random() >= WHOLE_STORED_SHARE:
        schedule.last_entry = random.randint(18, 32)
    return schedule


_ON_ONE_LOG: dict[Workload, Callable[[int, Callable[[str], None] | None], ActorSchedule]] = {
    Workload.ACTORS: ActorSchedule,
    Workload.WORKFLOWS: WorkflowSchedule,
    Workload.LIMITS: LimitSchedule,
    Workload.ADMISSION: AdmissionSchedule,
    Workload.STARTS: StartSchedule,
    Workload.PINNED: PinnedSchedule,
    Workload.RETENTION: RetentionSchedule,
    Workload.REQUESTS: RequestSchedule,
    Workload.STORED: _stored_schedule,
}
_SCHEDULES = {
    Workload.ENTRIES: Schedule,
    Workload.CUSTOMERS: CounterSchedule,
    Workload.OBJECTS: ObjectSchedule,
    Workload.RESTARTS: ScheduleWithDisks,
    Workload.SLOW: SlowSchedule,
}


def schedule_of(
    seed: int,
    make: MakeLegislator | None = None,
    note: Callable[[str], None] | None = None,
    plan: SchedulePlan | None = None,
    kind: type[RandomWorld] = RandomWorld,
    workload: Workload = Workload.SEED,
) -> Schedule:
    """The schedule of a seed, not yet started. For the other arguments see `Schedule`. Raises
    `InvalidArgument` unless the workload `has_citizens`."""
    if not workload.has_citizens:
        raise InvalidArgument(NO_CITIZENS)
    if workload is Workload.SEED:
        sessions = Random(f"workload of {seed}").random() < CUSTOMERS_SHARE
        workload = Workload.CUSTOMERS if sessions else Workload.ENTRIES
    return _SCHEDULES[workload](seed, make, note, plan, kind)


def run_schedule(
    seed: int,
    make: MakeLegislator | None = None,
    note: Callable[[str], None] | None = None,
    workload: Workload = Workload.SEED,
) -> Summary:
    """Run the schedule of a seed. `make` replaces the constructor of the Legislators;
    `note` is called with a line for each event."""
    if not workload.has_citizens and make is None:
        return _ON_ONE_LOG[workload](seed, note).run()
    return schedule_of(seed, make, note, workload=workload).run()


def record_schedule(
    seed: int,
    directory: PathName,
    workload: Workload = Workload.SEED,
    note: Callable[[str], None] | None = None,
) -> Summary:
    """Run the schedule of a seed, and record each citizen in a file in `directory/SEED`. Raises
    `RecordExists` and `OSError`: a full disk is not a failure of the schedule."""
    with Recording(local_path(directory) / str(seed)) as recording:
        summary = run_schedule(seed, recording, note, workload)
        if recording.failed is not None:
            raise recording.failed
    return summary
