"""The status and the events of an embedded island, in the form that a coordinator gives them."""

from __future__ import annotations

import os
import time
from dataclasses import replace

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.embedding.citizen_thread import CitizenThread
from paxos_ray.embedding.opening import NODE
from paxos_ray.wire.events import START, IslandEvent, Rows, to_rows
from paxos_ray.wire.reports import IslandReport, Node, Progress

_EVENTS_IN_STATUS = 8


class Reporter:
    """Reports on a `citizen` that runs in this `thread`."""

    def __init__(self, thread: CitizenThread, citizen: Citizen) -> None:
        self._thread = thread
        self._citizen = citizen

    def record(self, event: IslandEvent) -> None:
        """Add an event to those of the island."""
        self._exchange(to_rows([event]))

    def progress(
        self,
        news: int = -1,
        limit_s: float = 0.0,
        samples_since: float | None = None,
        events: Rows | None = None,
    ) -> Progress:
        """See `Coordinator.progress`. The shape of this island never changes."""
        if news == 0:
            time.sleep(limit_s)
        state = self._citizen.state
        progress = Progress(
            republic=state.identity.republic,
            settings=state.settings,
            target=state.target,
            shaped=True,
            government=self._thread.government,
            living=(state.identity.id,),
            underway=(),
            news=0,
        )
        return progress if events is None else replace(progress, events=self._exchange(events))

    def survey(self, digest: bool, limit_s: float) -> IslandReport:
        """See `Coordinator.survey`."""
        progress = self.progress()
        government = progress.government
        return IslandReport(
            pid=os.getpid(),
            node=NODE,
            progress=progress,
            leader_history=() if government is None else ((government.number, government.leader),),
            calls=self._thread.open_calls,
            weight=0,
            refused=0,
            citizen_reports=(self._citizen.status.report_status(digest),),
            nodes=(Node(NODE, NODE, "", os.cpu_count() or 1),),
            events=self._exchange(())[-_EVENTS_IN_STATUS:],
        )

    def _exchange(self, new: Rows) -> Rows:
        """All events, with the `new` ones added."""
        copy = self._citizen.status.event_copy
        copy.exchange(new, START)
        return to_rows(copy.known.events)
