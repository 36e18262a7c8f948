"""The recent rates, latency and lag of an island, which its coordinator keeps for the live page."""

from __future__ import annotations

import time

from paxos_ray.client.interfaces import CallFailed
from paxos_ray.island.island import Island
from paxos_ray.wire.errors import UpgradeNeeded
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.reports import Progress, Sample

__all__ = ["Sample", "recent_samples"]


def recent_samples(
    island: Island, *, since: float = 0.0, timeout_s: float = 30.0
) -> tuple[Sample, ...]:
    """The samples after the wall time `since`, the oldest first: one a second, for the last ten
    minutes. A second without data, such as one before the coordinator's restart, has none.

    The latest sample can be five seconds old, or one if this is called every second. Raises
    `TimedOut`, `IslandShutDown`, and `UpgradeNeeded` if the coordinator keeps no samples."""
    try:
        progress: Progress = island.ask("progress", time.monotonic() + timeout_s, -1, 0.0, since)
    except CallFailed as error:
        if "positional argument" not in str(error):
            raise
        raise UpgradeNeeded(
            f"the coordinator of island {island.name!r} runs a release that keeps no samples: "
            f"run `paxos-ray renew {island.name}`"
        ) from None
    return tuple(from_fields(Sample, fields) for fields in progress.samples)
