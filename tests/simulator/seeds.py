"""Creates and runs the schedule for a seed and workload."""

from collections.abc import Callable
from enum import StrEnum
from random import Random

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.recording.recorder import Recording
from paxos_ray.storage.paths import PathName, local_path
from tests.simulator.schedules.disks import ScheduleWithDisks
from tests.simulator.schedules.plan import SchedulePlan
from tests.simulator.schedules.schedule import Schedule, Summary
from tests.simulator.schedules.slow import SlowSchedule
from tests.simulator.workloads.actor_schedule import FAULTS_MS, ActorSchedule
from tests.simulator.workloads.admission_schedule import AdmissionSchedule
from tests.simulator.workloads.counter_schedule import CounterSchedule
from tests.simulator.workloads.limit_schedule import LimitSchedule
from tests.simulator.workloads.object_schedule import ObjectSchedule
from tests.simulator.workloads.pack_schedule import PackSchedule
from tests.simulator.workloads.pinned_schedule import PinnedSchedule
from tests.simulator.workloads.rate_schedule import RateSchedule
from tests.simulator.workloads.request_schedule import RequestSchedule
from tests.simulator.workloads.retention_schedule import RetentionSchedule
from tests.simulator.workloads.start_schedule import StartSchedule
from tests.simulator.workloads.workflow_schedule import WorkflowSchedule
from tests.simulator.world.base import MakeLegislator
from tests.simulator.world.random_world import RandomWorld

CUSTOMERS_SHARE = 0.2
"""The fraction of seeds for which `Workload.SEED` chooses `Workload.CUSTOMERS`."""

WHOLE_STORED_SHARE = 0.04
"""The fraction of `Workload.STORED` schedules that run until they settle."""

UPGRADED_STORED_SHARE = 0.1
"""The fraction of `Workload.STORED` schedules that raise the feature level mid-run.

The level rises while workflow runs exist. These schedules also run until they settle.
"""

NO_CITIZENS = "this workload has no citizens that could be replaced, recorded or shrunk"


class Workload(StrEnum):
    """What a schedule's clients do. Everything else depends only on the seed."""

    SEED = "seed"  # the seed chooses one of the next two
    ENTRIES = "entries"  # write opaque entries
    CUSTOMERS = "customers"  # use counters in sessions
    OBJECTS = "objects"  # use locks, queues, maps and other objects in sessions
    RESTARTS = "restarts"  # write entries, while processes crash and restart from their disks
    ACTORS = "actors"  # call durable actors, whose hosts fail; the island is one atomic log
    SLOW = "slow"  # write large entries, too, while links and processes are slow
    WORKFLOWS = "workflows"  # `ACTORS`, plus starting, signaling, canceling and retrying runs
    LIMITS = "limits"  # like `WORKFLOWS`, with more runs, which compete for limits
    ADMISSION = "admission"  # like `LIMITS`, with short runs that have tenants and priorities
    STARTS = "starts"  # like `ADMISSION`, with limits that come and go and two host releases
    PINNED = "pinned"  # like `WORKFLOWS`, with many releases and runs that keep their code
    RETENTION = "retention"  # like `WORKFLOWS`, while failed runs and idle actors expire
    REQUESTS = "requests"  # like `WORKFLOWS`, with callers that join runs and wait for replies
    STORED = "stored"  # actor workloads with a second replica on a state file, and some upgrades
    RATES = "rates"  # share a rate limiter in sessions
    PACKS = "packs"  # like `ACTORS`, with item changes that bypass the log

    @property
    def has_citizens(self) -> bool:
        """Whether the island runs Paxos, which recording and shrinking require."""
        return self not in _ON_ONE_LOG


def _stored_schedule(seed: int, note: Callable[[str], None] | None) -> ActorSchedule:
    """Create a `Workload.STORED` schedule. Most are short so that many can be run."""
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
    Workload.PACKS: PackSchedule,
    Workload.STORED: _stored_schedule,
}
_SCHEDULES = {
    Workload.ENTRIES: Schedule,
    Workload.CUSTOMERS: CounterSchedule,
    Workload.OBJECTS: ObjectSchedule,
    Workload.RATES: RateSchedule,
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
    """Create a seed's schedule without starting it.

    See `Schedule` for the other arguments. Raises `InvalidArgument` if `workload.has_citizens` is
    false.
    """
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
    """Run a seed's schedule and return its summary.

    Args:
        seed: The random seed.
        make: Replaces the Legislator constructor.
        note: Called with a line for each event.
        workload: What the clients do. By default, the seed decides.
    """
    if not workload.has_citizens and make is None:
        return _ON_ONE_LOG[workload](seed, note).run()
    return schedule_of(seed, make, note, workload=workload).run()


def record_schedule(
    seed: int,
    directory: PathName,
    workload: Workload = Workload.SEED,
    note: Callable[[str], None] | None = None,
) -> Summary:
    """Run a seed's schedule, recording each citizen to a file in `directory/SEED`.

    `RecordExists` and `OSError` propagate to the caller: a full disk is not a schedule failure.
    """
    with Recording(local_path(directory) / str(seed)) as recording:
        summary = run_schedule(seed, recording, note, workload)
        if recording.failed is not None:
            raise recording.failed
    return summary
