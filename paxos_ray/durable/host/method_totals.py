"""Counts a host's turns by method, for status and metrics."""

from collections.abc import Mapping
from dataclasses import dataclass

from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import Outcome


@dataclass(slots=True)
class MethodTotals:
    """See `MethodStats`."""

    turns: int = 0
    errors: int = 0
    time_s: float = 0.0
    longest_s: float = 0.0


def count_turn(
    by_method: Mapping[str, MethodTotals], turn: Turn, outcome: Outcome, time_s: float
) -> None:
    """Count a turn that ran for `time_s` seconds.

    Methods that the class does not define are ignored, because callers can send any name.
    """
    totals = by_method.get(turn.method)
    if totals is not None:
        totals.turns += 1
        totals.time_s += time_s
        if time_s > totals.longest_s:
            totals.longest_s = time_s
        if outcome.error is not None:
            totals.errors += 1
