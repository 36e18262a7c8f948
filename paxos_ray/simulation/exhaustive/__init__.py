"""Exhaustive search: every order of events on a small island, within bounds.

`bounds` limits the events, `states` defines the states and their successors, `search` visits all
states breadth first. `citizens` runs the Legislators, `checks` the simulator's checkers.
"""

from paxos_ray.simulation.exhaustive.bounds import Bounds
from paxos_ray.simulation.exhaustive.search import CrewError, Exploration, Finding, explore

__all__ = ["Bounds", "CrewError", "Exploration", "Finding", "explore"]
