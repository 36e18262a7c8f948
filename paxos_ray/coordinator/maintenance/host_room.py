"""Finds the old host that must stop to free resources for a new one."""

import asyncio
from collections.abc import Mapping
from typing import Any

from paxos_ray.coordinator.membership.placement import covers
from paxos_ray.transport.ray_internals import actor_record, resource_usage


async def host_in_the_way(new: Any, old: Mapping[str, Any]) -> str | None:
    """Return the ID of the first actor in `old` whose resources would let `new` start.

    Returns None if the new actor is just slow to start or would not fit anyway.
    """
    record, usage = await actor_record(new), await asyncio.to_thread(resource_usage)
    needed = record.resources
    if record.address is not None or needed not in usage.queued:
        return None
    for id, actor in old.items():
        holder = await actor_record(actor)
        free = usage.free.get(holder.node)
        if free is None or covers(free, needed):
            continue
        freed = {name: free.get(name, 0.0) + holder.resources.get(name, 0.0) for name in needed}
        if covers(freed, needed):
            return id
    return None
