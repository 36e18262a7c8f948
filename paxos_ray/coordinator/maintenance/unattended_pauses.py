"""Records the pauses that no relay could measure, because none was running or reached the voters.

Each citizen remembers its latest long period without a turn. A commit needs a majority of the
voters, so nothing was committed while the periods of a majority overlapped.
"""

import time

from paxos_ray.coordinator.relaying.event_recorder import EventRecorder
from paxos_ray.wire.events import IslandEvent, duration
from paxos_ray.wire.reports import IslandReport

MIN_PAUSE_S = 4.0

MAX_AGE_S = 600.0
"""An older pause is ignored, since its event may have been dropped from the list."""

_MARGIN_S = 5.0  # a relay's own measurement starts and ends at slightly different times


def record_unattended_pause(events: EventRecorder, report: IslandReport) -> None:
    """Record the latest such pause, unless an event already covers it."""
    government = report.progress.government
    if government is None:
        return
    voters = (each for each in report.citizen_reports if each.id in government.parliament)
    periods = [voter.unattended_s for voter in voters if voter.unattended_s is not None]
    for began_s in sorted((began_s for began_s, _ in periods), reverse=True):
        ends_s = sorted(ended_s for since_s, ended_s in periods if since_s >= began_s)
        if len(ends_s) >= government.quorum:
            ended_s = ends_s[government.quorum - 1]
            if began_s - ended_s >= MIN_PAUSE_S and ended_s < MAX_AGE_S:
                _record(events, time.time() - ended_s, began_s - ended_s)
                return


def _record(events: EventRecorder, ended_at: float, pause_s: float) -> None:
    middle = ended_at - pause_s / 2
    for event in events.known.events:
        if event.kind == "pause" and event.pause_s:
            if event.time - event.pause_s <= middle <= event.time:
                return
        elif event.kind == "quorum_lost" and event.severity == "error":
            if ended_at - pause_s - _MARGIN_S <= event.time <= middle:
                return
    title = f"Writes paused for {duration(pause_s)}."
    text = f"{title} Neither the coordinator nor a deputy reached a majority of the voters."
    events.publish(IslandEvent(ended_at, "pause", "warning", text, pause_s=pause_s, title=title))
