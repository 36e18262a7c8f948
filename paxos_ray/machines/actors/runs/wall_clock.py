"""The clock by which the store dates runs and attempts."""

from __future__ import annotations

from paxos_ray.machines.context import Context


def wall_ms(context: Context) -> int:
    """The time of the wall clock, according to the log."""
    offset_ms, _ = context.clock or (0, b"")
    return context.stamp + offset_ms
