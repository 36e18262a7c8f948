"""Admission for runs: tracks which ones wait for `max_runs` or count toward it."""

from collections.abc import Iterator
from contextlib import contextmanager

from paxos_ray.machines.actors.limits.admission import AdmissionQueue
from paxos_ray.machines.actors.limits.permits import ActorPermits
from paxos_ray.machines.actors.schema.limit_rows import MAX_RUNS, Lane
from paxos_ray.machines.actors.schema.run_rows import BEGUN, BLOCKED, QUEUED, RunKey, RunRecord
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.context import Context


class RunLimit:
    """A group's `max_runs` limit. A run's number serves as its ticket."""

    __slots__ = ("_permits", "_queue", "_tables")

    def __init__(self, tables: Tables, permits: ActorPermits, queue: AdmissionQueue) -> None:
        self._tables = tables
        self._permits = permits
        self._queue = queue

    def may_begin(self, run: RunRecord) -> bool:
        """Return whether a new run can start without waiting."""
        return self._queue.may_pass(self._lane_of(run), None) or self._tables.is_handler(run)

    def note_state(self, old: RunRecord | None, new: RunRecord, context: Context) -> None:
        """Handle a stored state change, except one between two `BEGUN` states."""
        tables = self._tables
        if not (self._permits.limits_runs or tables.run_attributes or tables.fronts_per_limit):
            return
        if old is not None:
            self._remove(old, is_admitted=new.state in BEGUN)
        self._add(new)
        if new.state in BEGUN and not tables.is_handler(new):
            self._permits.count_start(self._lane_of(new), context)

    @contextmanager
    def changing_attributes(self, name: RunKey) -> Iterator[None]:
        """Wrap a change to a run's tenant and priority. The run does not have to exist yet."""
        run = self._tables.runs.get(name)
        if run is None or run.state == QUEUED:
            yield
            return
        former = self._lane_of(run)
        self._remove(run)
        yield
        self._add(run)
        self._queue.refresh(former.share)  # runs without a tenant are counted by subtraction

    def _add(self, run: RunRecord) -> None:
        """Queue or count a run under its current attributes."""
        name = run.key, run.id
        if run.state == BLOCKED:
            lane = self._lane_of(run)
            self._tables.blocked_runs.put((*lane, run.number), name)
            self._queue.joined(lane)
        elif run.state in BEGUN:
            lane = self._lane_of(run)
            if lane.tenant:
                self._tables.begun_of_tenants.put((lane.tenant, run.number), name)
            self._queue.refresh(lane.share)

    def _remove(self, run: RunRecord, is_admitted: bool = False) -> None:
        """Undo `_add`."""
        if run.state == BLOCKED:
            lane = self._lane_of(run)
            self._tables.blocked_runs.pop((*lane, run.number))
            self._queue.left(lane, is_served=is_admitted)
        elif run.state in BEGUN:
            lane = self._lane_of(run)
            self._tables.begun_of_tenants.pop((lane.tenant, run.number))
            self._queue.refresh(lane.share)

    def _lane_of(self, run: RunRecord) -> Lane:
        return self._tables.lane_of(MAX_RUNS, (run.key, run.id))
