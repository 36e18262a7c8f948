"""The status of an invented island, for the tests of commands that print one."""

from paxos_ray import IslandStatus, Limits, NodeStatus, Position
from paxos_ray.island.status import CitizenStatus, CoordinatorStatus

TOP = Position(3, 7)
LEADER = CitizenStatus(
    "c0",
    "leader",
    True,
    alive=True,
    node_id="node0",
    address="10.0.0.0",
    pid=100,
    role="writer",
    top=TOP,
    minimum=Position(3, 2),
    applied=Position(3, 6),
)
SILENT = CitizenStatus("c1", "majority", True, alive=False, node_id="node1")
NODES = tuple(
    NodeStatus(f"node{n}", f"10.0.0.{n}", "", True, (f"c{n}",), n == 0, n == 1) for n in (0, 1)
)
HEALTHY = IslandStatus(
    name="shop",
    republic="a9",
    population=2,
    shaped=True,
    government=None,
    governments=(),
    coordinator=CoordinatorStatus(99, "node0"),
    citizens=(LEADER, SILENT),
    underway=(),
    limits=Limits(),
    alarms=(),
    nodes=NODES,
)
