"""Invented reports of a coordinator."""

from typing import Any

from paxos_ray import Position
from paxos_ray.wire.reports import CitizenReport, IslandReport, Node, Progress
from paxos_ray.wire.settings import Settings, TargetSize
from tests.core.harness import government

GOVERNMENT = government("ab", "c")
NODES = (Node("node", "10.0.0.1", "", 1.0),)


def report(answering: str = "abc", wanted: int = 3, **fields: Any) -> IslandReport:
    """A report in which these citizens have answered, with these fields."""
    own: Any = dict.fromkeys(CitizenReport._fields) | {"python_needs": ()}
    own |= {"node": "node", "applied": Position(1, 1), "log_weight": 0, "queue_weight": 0, **fields}
    citizens = tuple(CitizenReport(**{**own, "id": id}) for id in answering)
    shaped = len(answering) == wanted
    progress = Progress("r", Settings(), TargetSize(1, wanted), shaped, GOVERNMENT, (), (), 1)
    return IslandReport(1, "node", progress, (), 0, 0, 0, citizens, NODES)
