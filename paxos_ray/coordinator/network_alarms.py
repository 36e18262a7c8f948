"""The alarms about broken links and the repeated elections that they can cause."""

from collections.abc import Iterator

from paxos_ray.wire.events import LOST_COORDINATOR, Alarm
from paxos_ray.wire.reports import IslandReport
from paxos_ray.wire.settings import DEPUTIES

MAX_ELECTIONS = 10
"""The number of unplanned elections per minute at which an alarm is raised."""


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
