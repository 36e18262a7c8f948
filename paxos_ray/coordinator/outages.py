"""Describes the loss of Ray's head or of a majority, and withholds advice that would add to it.

Stopping a process is normally harmless, because the island replaces it. That needs Ray's head, and
for a voter, a majority without that voter.
"""

from __future__ import annotations

from collections.abc import Iterator

from paxos_ray.wire.events import Alarm, AlarmKind
from paxos_ray.wire.reports import IslandReport

_NEED_HEAD: frozenset[AlarmKind] = frozenset(
    {
        "work_stalled",
        "host_start_failed",
        "slots_without_host",
        "environment_lost",
        "foreign_files",
        "scrub_overdue",
        "memory_low",
        "mixed_releases",
        "release_too_old",
    }
)
"""The other kinds of alarms whose advice can involve stopping or starting a process."""

_HEAD_FIRST = "Bring Ray's head back first, because no process can start without it"


def head_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm while Ray's head does not respond to the relay that made the report."""
    if report.head_silent_s:
        line = (
            f"the Ray head is down or unreachable: it has not responded for "
            f"{report.head_silent_s:,.0f} s. Running processes continue, but none can be started "
            "or replaced, and new programs cannot connect. Bring the head back before the other "
            "nodes give up on it, and do not stop any process or node until then"
        )
        yield Alarm("head_unreachable", "the unreachable head", line)


def with_caution(alarm: Alarm, report: IslandReport) -> Alarm:
    """Add what must be repaired before an alarm's advice is safe to follow, if anything."""
    if report.head_silent_s and alarm.kind in _NEED_HEAD:
        return alarm._replace(text=f"{alarm.text}. {_HEAD_FIRST}")
    government = report.progress.government
    if alarm.kind == "scrub_overdue" and government is not None:  # it may advise a renewal
        if {citizen.id for citizen in report.citizen_reports}.issuperset(government.parliament):
            return alarm
        return alarm._replace(text=f"{alarm.text}. Stop no process while a voter is missing")
    return alarm


def advice_to_drain(report: IslandReport, node: str) -> str:
    """Advise draining a troubled node, or explain why that must wait."""
    if report.head_silent_s:
        return "Keep the node running, because no process can move while Ray's head is down"
    government = report.progress.government
    voters = () if government is None else government.parliament
    others = sum(each.id in voters and each.node != node for each in report.citizen_reports)
    if 2 * others <= len(voters):
        return "Keep the node running, because the island has no majority without it"
    return "If that does not help, drain the node"
