"""Ties embedded islands to the life of their program."""

from __future__ import annotations

import atexit

from paxos_ray.client import program_end
from paxos_ray.embedding.running import RunningIsland
from paxos_ray.retry import Deadline

_EXIT_TIMEOUT_S = 1.5

_islands: list[RunningIsland] = []


def stop_with_program(island: RunningIsland) -> None:
    """Have this island stopped when the program ends."""
    _islands[:] = [*(each for each in _islands if each.server.running), island]


def _stop_all() -> None:
    program_end.begin()
    deadline = Deadline(_EXIT_TIMEOUT_S)
    for island in _islands.copy():
        island.stop(deadline.left_s())


atexit.register(_stop_all)  # runs before the exit handler of the event loop
