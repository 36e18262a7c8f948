"""The recent rates, latency and lag of an island, which its coordinator keeps for the live page."""

from __future__ import annotations

from paxos_ray.island.island import Island
from paxos_ray.retry import Deadline
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.reports import Sample
from paxos_ray.wire.requests import ReadSamples

__all__ = ["Sample", "recent_samples"]


def recent_samples(
    island: Island, *, since: float = 0.0, timeout_s: float = 30.0
) -> tuple[Sample, ...]:
    """The samples after the wall time `since`, the oldest first: one a second, for the last ten
    minutes. A second without data, such as one before the coordinator's restart, has none.

    The latest sample can be five seconds old, or one if this is called every second. Raises
    `TimedOut`, `IslandShutDown`."""
    control = island._control  # noqa: SLF001 - a method of `Island` would be public
    samples = control.request(ReadSamples(since=since), Deadline(timeout_s))
    return tuple(from_fields(Sample, fields) for fields in samples)
