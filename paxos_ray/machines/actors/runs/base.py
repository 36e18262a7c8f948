"""The components of `ActorRuns`, their snapshot, and read access to runs."""

from collections.abc import Iterator
from heapq import merge
from sys import maxsize
from typing import Any

from paxos_ray.machines.actors.admission import AdmissionQueue, RunLimit, StepRequests
from paxos_ray.machines.actors.permits import ActorPermits
from paxos_ray.machines.actors.runs.dependencies import Dependencies
from paxos_ray.machines.actors.runs.expiry import RetainedRuns, RunExpiry
from paxos_ray.machines.actors.runs.families import Families
from paxos_ray.machines.actors.runs.island_services import IslandServices
from paxos_ray.machines.actors.runs.journals import Journals
from paxos_ray.machines.actors.runs.open_requests import OpenRequests
from paxos_ray.machines.actors.runs.search import RunSearch
from paxos_ray.machines.actors.runs.steps import ActorSteps
from paxos_ray.machines.actors.runs.timer_runs import TimerRuns
from paxos_ray.machines.actors.runs.versions import RunVersions
from paxos_ray.machines.actors.schema.family_rows import ParentId
from paxos_ray.machines.actors.schema.limit_rows import MAX_RUNS
from paxos_ray.machines.actors.schema.retention_rows import (
    RUN_HOLDER_LENGTH,
    TAG_LENGTH,
    holder_of_run,
    tag_of,
)
from paxos_ray.machines.actors.schema.run_rows import (
    BLOCKED,
    PAUSED,
    QUEUED,
    STATES,
    RunRecord,
)
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.hosts import ActorHosts
from paxos_ray.machines.actors.turns.items import ActorItems
from paxos_ray.machines.actors.turns.mail import ActorMail
from paxos_ray.machines.standard.base import natural


class RunsBase:
    """Read-only access to runs. The store sets `island` and the `group` name."""

    island: IslandServices
    group: str

    def __init__(
        self,
        tables: Tables,
        hosts: ActorHosts,
        mail: ActorMail,
        items: ActorItems,
        permits: ActorPermits,
    ) -> None:
        self._tables = tables
        self._runs = tables.runs
        self._hosts = hosts
        self._mail = mail
        self._expiry = RunExpiry(tables, hosts)
        self._of_timers = TimerRuns(tables)
        self._last = 0  # the number of the latest run
        self.has_erased = False
        """Whether any erased run's ID was reserved, so that starts must check for one."""
        self.families = Families(tables)
        self.journals = Journals(tables, items)
        self.admission = AdmissionQueue(tables, permits)
        self.requests = StepRequests(tables, permits, self.admission)
        self.retained = RetainedRuns(tables)
        self.search = RunSearch(tables)
        self.steps = ActorSteps(tables, permits)
        self.versions = RunVersions(tables, hosts)
        self.dependencies = Dependencies(tables, hosts, mail, self.families, self.versions)
        self._permits = permits
        self._limit = RunLimit(tables, permits, self.admission)

    @property
    def blocked_count(self) -> int:
        """The number of runs that wait for `max_runs`."""
        return self._tables.runs_per_state.get(BLOCKED, 0)

    @property
    def last_number(self) -> int:
        """The number of the latest run."""
        return self._last

    def get(self, key: str, id: str) -> RunRecord | None:
        """Return a run, or None if it is unknown."""
        return self._runs.get((key, id))

    def active(self, key: str) -> str:
        """Return the ID of the actor's started, unfinished run, or an empty string."""
        _, id = self._tables.active_runs.get(key) or ("", "")
        return id

    def blocked_run(self, key: str) -> RunRecord | None:
        """Return the actor's run if it is waiting for `max_runs`."""
        run = self.get(key, self.active(key))
        return run if run is not None and run.state == BLOCKED else None

    def paused_ahead(self, queued: RunRecord) -> RunRecord | None:
        """Return the paused run that is holding up a queued run, if any.

        This is either its actor's current run or the newest of the paused runs that fill
        `max_runs`.
        """
        ahead = self.get(queued.key, self.active(queued.key))
        if ahead is None or ahead.state != BLOCKED:
            return ahead if ahead is not None and ahead.state == PAUSED else None
        paused = self._tables.runs_per_state.get(PAUSED, 0)
        if not 0 < self._permits.bounds_of(MAX_RUNS).at_once <= paused:
            return None
        return next(self.listed([PAUSED], before=maxsize), None)

    def unread(self, run: RunRecord) -> int:
        """Return how many signals a run has accepted but its method has not consumed.

        Signals that are still in flight do not count.
        """
        count = self._tables.unread_signals.get((run.key, run.id))
        return (0 if count is None else count.value) + len(run.signals)

    def open_requests(self, run: RunRecord) -> OpenRequests:
        """Return a run's unanswered requests."""
        return OpenRequests(self._tables, self.island, self.group, run)

    def holder(self, key: str, id: str) -> str:
        """Return the holder that represents a run."""
        return holder_of_run(self._hosts.group_id, key, id)

    def parent_id(self, run: RunRecord) -> ParentId:
        """Return the ID that a run's children use to refer to it."""
        return self._hosts.group_id, run.number

    def is_open(self, holder: str) -> bool:
        """Return whether a holder's run is in this group and can continue or be retried."""
        has_run = holder[TAG_LENGTH:RUN_HOLDER_LENGTH] in self._tables.open_runs
        return has_run and holder[:TAG_LENGTH] == tag_of(self._hosts.group_id)

    def counts(self) -> dict[str, int]:
        """Return the number of runs in each state, omitting zeros."""
        counts: dict[str, int] = {}
        for state in STATES:
            count = self._tables.runs_per_state.get(state, 0)
            if state == QUEUED:
                count += self.blocked_count
            if count:
                counts[state] = count
        return counts

    def listed(self, states: list[str], before: int) -> Iterator[RunRecord]:
        """Yield the runs in `states` with numbers below `before`, newest first."""

        def numbered(state: str) -> Iterator[tuple[int, tuple[str, str]]]:
            rows = self._tables.runs_by_state.items((state, 0), (state, before), reverse=True)
            return ((number, name) for (_, number), name in rows)

        if QUEUED in states:
            states = [*states, BLOCKED]
        by_state = [numbered(state) for state in dict.fromkeys(states)]
        for _, name in merge(*by_state, reverse=True):
            yield self._runs[name]

    def snapshot(self) -> dict[str, Any]:
        """Return the run state for the store's head."""
        head = {"last run": self._last, "last place": self.families.last_place}
        later = {  # snapshots of earlier feature levels must not have these keys
            **self._expiry.snapshot(),
            "version at upgrade": self.versions.at_upgrade,
            "failures": self.dependencies.failure_count,
            "erased runs": self.has_erased,
        }
        return head | {key: value for key, value in later.items() if value}

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        self._last = natural(head.get("last run", 0))
        self.has_erased = "erased runs" in head
        self.admission.rebuild()
        self.families.last_place = natural(head.get("last place", 0))
        self._expiry.load(head)
        self.versions.at_upgrade = natural(head.get("version at upgrade", 0))
        self.dependencies.failure_count = natural(head.get("failures", 0))
