"""Keeps one run's signals from using up its group's message capacity (`Feature.SIGNAL_BACKLOGS`).

A signal for a queued or paused run remains a waiting message, possibly for days. Such a run is
*flooded* once its signals take up as much capacity as the group has left, by count or by size, and
then it rejects further signals. One run can therefore use half of the free capacity. Unlike a fixed
share, this rule also leaves some capacity when several runs are flooded.

A method's signal cannot be rejected once it is committed, so hosts learn about flooded runs the way
they learn about full stores: from `IslandServices.full`.
"""

from typing import Final

from paxos_ray.machines.actors.schema.run_rows import BLOCKED, PAUSED, QUEUED, RunKey
from paxos_ray.machines.actors.schema.signal_rows import SignalBacklog
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.hosts import ActorHosts
from paxos_ray.machines.standard.backlog import Backlog
from paxos_ray.machines.standard.base import first

MAX_REPORTED_RUNS: Final = 32
"""How many flooded runs a group reports to hosts. This is part of the feature level."""


class SignalBacklogs:
    """Counts the waiting signals of a group's queued and paused runs."""

    def __init__(self, tables: Tables, hosts: ActorHosts, backlog: Backlog) -> None:
        self._tables = tables
        self._rows = tables.signal_backlogs
        self._hosts = hosts
        self._backlog = backlog

    def add(self, run: RunKey, message_number: int, size: int) -> None:
        """Count a new signal, unless its run can read it and has no backlog."""
        row = self._rows.get(run)
        if row is None:
            if not self._is_stalled(run):
                return
            row = SignalBacklog(first_message=message_number)
        self._update(run, row._replace(signals=row.signals + 1, size=row.size + size))

    def remove(self, run: RunKey, message_number: int, size: int) -> None:
        """Stop counting a signal that is no longer waiting."""
        row = self._rows.get(run)
        if row is not None and message_number >= row.first_message:
            self._update(run, row._replace(signals=row.signals - 1, size=row.size - size))

    def is_flooded(self, run: RunKey) -> bool:
        """Return whether a run rejects new signals."""
        row = self._rows.get(run)
        return row is not None and self._fills_share(row) and self._is_stalled(run)

    def flooded_runs(self) -> list[RunKey]:
        """Return the runs that were flooded when their backlog last changed and still are."""
        candidates = first(self._tables.flooded_runs.items(), MAX_REPORTED_RUNS)
        return [run for _, run in candidates if self.is_flooded(run)]

    def _update(self, run: RunKey, row: SignalBacklog) -> None:
        if row.signals:
            self._rows.put(run, row._replace(was_flooded=self._fills_share(row)))
        else:
            self._rows.pop(run)

    def _fills_share(self, row: SignalBacklog) -> bool:
        max_waiting = self._hosts.deployment["max_waiting"]
        return self._backlog.would_fill(max_waiting, row.signals, row.size)

    def _is_stalled(self, run: RunKey) -> bool:
        record = self._tables.runs.get(run)
        return record is not None and record.state in (QUEUED, BLOCKED, PAUSED)
