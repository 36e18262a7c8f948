"""Reports large values that no citizen has a copy of."""

from collections.abc import Sequence
from itertools import chain

from paxos_ray.coordinator.relaying.event_recorder import EventRecorder
from paxos_ray.wire.large_values import Content, format_keys

MAX_NAMED = 100
"""The maximum number of values that a citizen lists per response, not counting lost ones."""

_KEYS_IN_STATUS = 10

Lacking = dict[Content, Sequence[str]]
"""Maps each value to its keys in `REFERENCES_MAP`."""


def record_lost(events: EventRecorder, lost: Lacking) -> None:
    """Record that these values are lost."""
    title, text = "Large values are lost.", describe_lost(lost, MAX_NAMED) + "."
    events.record("values_lost", "error", text, title=title, detail=text)


def describe_lost(lost: Lacking, limit: int = _KEYS_IN_STATUS) -> str:
    """Return a message about these lost values that lists at most `limit` of their keys."""
    count = "1 large value is" if len(lost) == 1 else f"{len(lost):,} large values are"
    keys = format_keys(chain(*lost.values()), limit)
    text = f"{count} lost: no responding citizen has an intact copy"
    return f"{text}. Store again or delete: {keys}" if keys else text
