"""Estimates the work of applying a write, to decide whether it fits into a large pulse.

Size is a poor estimate: one 100 KB value is applied much faster than 100 KB of increments. So is
the number of top-level calls, because a transaction or a host's commit contains many others.
"""

from paxos_ray.machines.errors import Malformed
from paxos_ray.machines.values.plain_pickle import loads


def count_values(body: bytes, limit: int) -> int:
    """Count the values in a log entry, at any depth. A simple call consists of about five.

    Stops as soon as the count exceeds `limit`. A malformed entry always exceeds it."""
    try:
        values = [loads(body)]
    except Malformed, MemoryError:
        return limit + 1
    for value in values:
        if isinstance(value, dict):
            values += value.items()
        elif isinstance(value, (list, tuple, set, frozenset)):
            values += value
        if len(values) > limit:
            break
    return len(values)
