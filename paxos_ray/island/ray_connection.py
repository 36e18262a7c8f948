"""The liveness check of a server that is connected by Ray Client.

A Ray Client session does not survive a restart of the head, and neither do the handles that it
created. A driver on a node needs no such check: it reconnects, or Ray stops its process."""

from __future__ import annotations

import ray

from paxos_ray.transport.ray_calls import call_ray


def has_session() -> bool:
    """Whether the head still knows this client. Blocks while Ray tries to reconnect."""
    try:
        call_ray(ray.put, None)  # unlike a query of the cluster, this needs the session
    except Exception:  # noqa: BLE001 - Ray Client also raises gRPC's errors and bare exceptions
        return False
    return True
