"""The clock that the store uses to timestamp runs and attempts."""

from paxos_ray.machines.context import Context


def wall_ms(context: Context) -> int:
    """Return the wall-clock time according to the log."""
    offset_ms, _ = context.clock or (0, b"")
    return context.stamp + offset_ms
