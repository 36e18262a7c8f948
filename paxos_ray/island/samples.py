"""The recent rates, latency and lag of an island, which its coordinator keeps for the live page."""

from paxos_ray.island.island import Island
from paxos_ray.retry import Deadline
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.reports import Sample
from paxos_ray.wire.requests import ReadSamples

__all__ = ["Sample", "recent_samples"]


def recent_samples(
    island: Island, *, since: float = 0.0, timeout_s: float = 30.0
) -> tuple[Sample, ...]:
    """Return the samples taken after the wall-clock time `since`, oldest first.

    There is one sample per second for the last ten minutes. Seconds without data, such as those
    before a coordinator restart, are omitted.

    The latest sample can be up to five seconds old, or one second if this function is called every
    second. Raises `TimedOut` or `IslandShutDown`.
    """
    control = island._control  # noqa: SLF001 - a method of `Island` would be public
    samples = control.request(ReadSamples(since=since), Deadline(timeout_s))
    return tuple(from_fields(Sample, fields) for fields in samples)
