"""`status --wait-safe`: waits until an island can lose any one node.

Health does not answer that question. A healthy island can have two of three voters on one node,
and a degraded one may only have an alarm about its actors."""

import time
from typing import TYPE_CHECKING

from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.output.render import say

if TYPE_CHECKING:
    from paxos_ray import Island, IslandStatus

_POLL_INTERVAL_S = 1.0
_MIN_STATUS_TIMEOUT_S = 5.0  # so that the last attempt still returns a reason


def wait_until_safe(island: Island, timeout_s: float, digests: bool) -> IslandStatus:
    """Return the first safe status, printing each new reason to wait. Raises `CommandError`."""
    deadline, last_reason = time.monotonic() + timeout_s, None
    while True:
        left_s = max(deadline - time.monotonic(), _MIN_STATUS_TIMEOUT_S)
        status = island.status(digests=digests, timeout_s=left_s)
        reason = _why_unsafe(status)
        if reason is None:
            return status
        left_s = deadline - time.monotonic()
        if left_s <= 0:
            message = f"after {timeout_s:g} s, it is still not safe to remove a node: {reason}"
            raise CommandError(message, Exit.TIMEOUT)
        if reason != last_reason:
            say(f"Waiting: {reason}")
        last_reason = reason
        time.sleep(min(_POLL_INTERVAL_S, left_s))


def _why_unsafe(status: IslandStatus) -> str | None:
    if status.health == "down" or "head_unreachable" in status.alarm_kinds:
        return status.health_reason
    if status.underway:
        return "; ".join(status.underway)
    if not status.shaped:
        return "the island is not at its target size"
    for node in status.nodes:
        if (node.citizens or node.coordinator) and (node.draining or not node.alive):
            return f"the node at {node.address} is leaving, and the island has not moved off it yet"
        if node.vital:
            return (
                f"losing the node at {node.address} would stop writes. The island needs at least "
                "three voters on different nodes, and spreads them when nodes are available"
            )
    return None
