"""Records the live page's actions as island events."""

from paxos_ray.client.interfaces import CallFailed
from paxos_ray.island.events import read_events
from paxos_ray.island.island import Island
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import PaxosError
from paxos_ray.wire.events import event_now, to_rows

_TIMEOUT_S = 10.0


def record_page_action(island: Island, group: str, text: str, request_id: str) -> bool:
    """Record one `page_action` event per `request_id`. Returns whether the island confirmed it."""
    event = event_now("page_action", "info", text, subject=group, id=f"page {request_id}")
    control = island._control  # noqa: SLF001 - a method of `Island` would be public
    try:
        read_events(control, Deadline(_TIMEOUT_S), to_rows([event]))
    except CallFailed, PaxosError:
        return False
    return True
