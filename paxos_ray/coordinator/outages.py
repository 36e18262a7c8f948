"""The alarms about outages: broken links, and the loss of Ray's head or of a majority.

Broken links can also cause repeated elections. Advice that would add to an outage is withheld.

Stopping a process is normally harmless, because the island replaces it. That needs Ray's head, and
for a voter, a majority without that voter.
"""

import shlex
from collections.abc import Collection, Iterator

from paxos_ray.core.government import Government
from paxos_ray.wire.events import LOST_COORDINATOR, UNREACHABLE_HEAD, Alarm, AlarmKind
from paxos_ray.wire.reports import IslandReport
from paxos_ray.wire.settings import DEPUTIES, Settings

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

DISK_ADVICE = "Fix the full or unwritable disks first. Their voters then restart from their files"
"""Replaces the advice for a lost majority, which could lead to a needless recovery."""

_HEAD_FIRST = "Bring Ray's head back first, because no process can start without it"

MAX_ELECTIONS = 10
"""The number of unplanned elections per minute at which an alarm is raised."""


def head_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm while Ray's head does not respond to the relay that made the report."""
    if report.head_silent_s:
        line = (
            f"the Ray head is down or unreachable: it has not responded for "
            f"{report.head_silent_s:,.0f} s. Running processes continue, but none can be started "
            "or replaced, and new programs cannot connect. Bring the head back before the other "
            "nodes give up on it, and do not stop any process or node until then"
        )
        yield Alarm("head_unreachable", UNREACHABLE_HEAD, line)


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


def why_no_majority(island: str, report: IslandReport) -> str:
    """Return the health reason for an island whose responding voters are not a majority."""
    government, settings = report.progress.government, report.progress.settings
    cause = "Ray has declared all replicas dead"
    if government is not None:
        voters = government.parliament
        missing = set(voters) - {citizen.id for citizen in report.citizen_reports}
        dead = len(missing.intersection(report.dead_citizens))
        cause = f"{len(missing)} of {len(voters)} voters are not responding"
        if dead:
            cause = f"Ray has declared {dead} of {len(voters)} voters dead"
        if dead and (silent := len(missing) - dead):
            cause += f", and {silent} more {'is' if silent == 1 else 'are'} not responding"
    advice = advice_without_majority(island, settings, government, report.dead_citizens)
    if report.disk_problems:
        advice = DISK_ADVICE
    return f"There is no majority: {cause}, so writes are blocked. {advice}."


def advice_without_majority(
    island: str, settings: Settings, government: Government | None, dead: Collection[str]
) -> str:
    """Say what to do when too few voters respond. Ray has declared the `dead` citizens dead.

    `government` is None if no citizen is left to report it.
    """
    voters = () if government is None else government.parliament
    if 2 * sum(id in dead for id in voters) < len(voters):  # the silent ones would be enough
        return "Silent voters may still be running, so check their nodes and the network"
    last_resort = "restore the island from a backup or archive"
    if government is not None and any(id not in dead for id in government.citizens):
        command = f"paxos-ray recover {shlex.quote(island)} --dry-run"
        last_resort = f"recover the island from the survivors, starting with `{command}`"
    if settings.storage is None:
        return f"The island is not stored, so dead voters cannot return: {last_resort}"
    effect = "nothing is lost" if settings.storage_sync else "the voters restart from their files"
    return (
        f"Bring the dead voters' machines back with their disks, and {effect}. Only if they are "
        f"gone for good, {last_resort}"
    )


def link_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm for each node that the reporting relay cannot reach, although others can."""
    relay = "deputy" if LOST_COORDINATOR in report.program_alarms else "coordinator"
    here = next((node.address for node in report.nodes if node.id == report.node), report.node)
    for address in sorted({*report.broken_links.values()}):
        ids = (id for id, each in report.broken_links.items() if each == address)
        names = sorted({"a deputy" if id in DEPUTIES else f"replica {id}" for id in ids})
        link = f"the link between the nodes at {here} and {address}"
        line = (
            f"{link} is broken. The {relay} on {here} cannot reach {' or '.join(names)} on "
            f"{address}, although other voters can. Check the routes and firewalls between them"
        )
        yield Alarm("link_broken", link, line)


def election_alarms(report: IslandReport) -> Iterator[Alarm]:
    """Yield an alarm if the government keeps changing."""
    if report.recent_elections >= MAX_ELECTIONS:
        line = (
            f"the government keeps changing: there were {report.recent_elections} elections in the "
            "last minute, and each one pauses writes. Check the network between the voters' nodes, "
            "and whether those nodes are overloaded"
        )
        yield Alarm("government_unstable", "the repeated elections", line)
