"""Bounded exhaustive search of every event ordering on a small island.

`bounds` limits the events, `states` defines the states and their successors, and `search` visits
all states breadth-first. `citizens` runs the Legislators, and `checks` runs the simulator's
checkers.
"""

from tests.simulator.exhaustive.bounds import Bounds
from tests.simulator.exhaustive.search import CrewError, Exploration, Finding, explore

__all__ = ["Bounds", "CrewError", "Exploration", "Finding", "explore"]
