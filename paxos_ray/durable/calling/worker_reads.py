"""Reads the group information that an embedded island's client needs to encode a call.

In other processes, `Island.actors` has already read this information. A client's handles can exist
before the worker is running, so their first call may have to wait for the worker.
"""

from paxos_ray.client.client import Client
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.outages import is_awaiting_worker, timed_out
from paxos_ray.client.response import Response
from paxos_ray.machines.actors.calls import Query
from paxos_ray.wire.errors import NoQuorum, TimedOut

_MIN_WAIT_S = 0.05
_MAX_LOOP_BLOCK_S = 1.0


def read_from_worker[T](client: Client, query: Query[T], limit_s: float | None = None) -> T:
    """Return the result of a query. `limit_s` applies only while the worker is down or starting."""
    message = "the call was not sent"
    if limit_s is None and in_event_loop():
        limit_s = _MAX_LOOP_BLOCK_S
        message += " (in a coroutine, `submit` and `start_async` wait for the worker)"
    group, _, _ = query
    response: Response[T] = client.read(query)
    while True:
        try:
            return response.result(None if limit_s is None else max(limit_s, _MIN_WAIT_S))
        except TimedOut as error:
            is_waiting = is_awaiting_worker(client.link, group)
            if isinstance(error, NoQuorum) or response.error or is_waiting:
                raise timed_out(message, type(error)) from None
