"""A liveness check for servers connected through Ray Client.

A Ray Client session and the handles it created do not survive a restart of the head node. A driver
on a node does not need this check: either it reconnects or Ray stops its process.
"""

import ray

from paxos_ray.transport.ray_calls import call_ray


def has_session() -> bool:
    """Return whether the head still knows this client. Blocks while Ray reconnects."""
    try:
        call_ray(ray.put, None)  # unlike a query of the cluster, this needs the session
    except Exception:  # noqa: BLE001 - Ray Client also raises gRPC's errors and bare exceptions
        return False
    return True
