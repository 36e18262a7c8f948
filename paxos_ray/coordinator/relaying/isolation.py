"""Corrects the events of a coordinator that mistook its own isolation for an outage.

A coordinator that reaches no majority cannot tell whether the voters have failed or it has been cut
off from them. It records an outage, because an operator needs to know immediately. The truth
emerges when the partition heals and the deputy's events arrive: a deputy publishes its `deputy`
event only if it finds a majority.

A correction has the original's ID and a slightly earlier time, so it replaces the original in every
copy of the events. Any coordinator can make it, since Ray may stop the one that was isolated.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from paxos_ray.wire.events import UNREACHABLE_HEAD, IslandEvent, duration

COORDINATOR_VIEW = "coordinator"
"""The subject of a coordinator's `quorum_lost`, `quorum_regained` and `pause` events."""

_MARGIN_S = 2.0  # relays notice the same change at different times, and by different clocks
_EARLIER_S = 0.001

_CUT_OFF = "The coordinator was cut off from a majority of the voters."
_SERVED = "Its deputy could still reach them and kept serving the clients on their side."
_NO_HEAD = "The isolated coordinator could not reach the Ray head either."
_CORRECTED: dict[str, dict[str, Any]] = {
    "quorum_lost": {"text": f"{_CUT_OFF} {_SERVED}", "title": _CUT_OFF, "detail": _SERVED},
    "down": {"kind": "degraded", "text": f"The island is degraded. {_CUT_OFF}"},
}

RELEVANT_KINDS = frozenset({*_CORRECTED, "quorum_regained", "deputy", "pause"})
"""The kinds of events whose arrival can lead to a correction."""


def corrections(events: Sequence[IslandEvent]) -> Iterator[IslandEvent]:
    """Yield replacements for the refuted outages in `events`, which are in chronological order."""
    lost = None
    for event in events:
        if event.subject == COORDINATOR_VIEW and event.kind == "quorum_lost":
            lost = event
        elif event.subject == COORDINATOR_VIEW and event.kind == "quorum_regained" and lost:
            period = [each for each in events if lost.time - _MARGIN_S <= each.time <= event.time]
            if _deputy_had_majority(period, event.time):
                yield from _corrected(period[period.index(lost) :])
                yield from _corrected_pauses(events, lost.time, event.time)
            lost = None


def _deputy_had_majority(period: Sequence[IslandEvent], until: float) -> bool:
    """Return whether the deputy found a majority well before `until` and never lost it."""
    has_served = any(event.kind == "deputy" and event.time < until - _MARGIN_S for event in period)
    return has_served and sum(event.kind == "quorum_lost" for event in period) == 1


def _corrected_pauses(
    events: Sequence[IslandEvent], since: float, until: float
) -> Iterator[IslandEvent]:
    """Yield replacements for the coordinator's pauses that overlap the time of its isolation."""
    for event in events:
        if event.kind == "pause" and event.subject == COORDINATOR_VIEW and event.pause_s:
            if event.time - event.pause_s < until - _MARGIN_S and event.time > since:
                title = "Writes continued through the deputy."
                text = (
                    f"{title} Only those that could reach nothing but the isolated coordinator "
                    f"waited, for {duration(event.pause_s)}."
                )
                earlier = event.time - _EARLIER_S
                yield replace(event, time=earlier, text=text, title=title, pause_s=None)


def _corrected(period: Sequence[IslandEvent]) -> Iterator[IslandEvent]:
    for event in period:
        if event.severity == "error" and event.kind in _CORRECTED:
            earlier = event.time - _EARLIER_S
            yield replace(event, time=earlier, severity="warning", **_CORRECTED[event.kind])
        elif event.subject == UNREACHABLE_HEAD and event.kind == "alarm" and event.text != _NO_HEAD:
            yield replace(event, time=event.time - _EARLIER_S, text=_NO_HEAD, detail=_NO_HEAD)
