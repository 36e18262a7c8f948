"""The Ray tasks and Ray actors used by durable actor code.

This module also detects that a step's placement group was removed. Ray fails only the work that is
queued in the group at that moment. Work submitted later, or not placed yet, waits forever.
"""

import asyncio
import contextlib
from typing import Any, Final

import ray
from ray.exceptions import TaskPlacementGroupRemoved
from ray.util import placement_group_table
from ray.util.placement_group import PlacementGroup

from paxos_ray.client.event_loop import in_thread
from paxos_ray.retry import Deadline
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.transport.ray_internals import is_detached_actor, is_known_actor, task_options

POLL_S: Final = 1.0

_next_polls: dict[PlacementGroup, Deadline] = {}


class RayTasks:
    """The methods of `Hosts` that need only a connection to Ray, wherever the hosts run."""

    def knows_actor(self, handle: Any) -> bool:
        """See `Hosts.knows_actor`."""
        return is_known_actor(handle)

    def is_detached(self, handle: Any) -> bool:
        """See `Hosts.is_detached`."""
        with contextlib.suppress(Exception):  # Ray's control service is unavailable
            return is_detached_actor(handle)
        return False

    def is_task(self, awaitable: Any) -> bool:
        """See `Hosts.is_task`."""
        return isinstance(awaitable, ray.ObjectRef)

    def cancel_task(self, reference: Any, force: bool) -> None:
        """See `Hosts.cancel_task`."""
        # The reference may come from `ray.put` or another process, and Ray rejects `force` for
        # actor methods.
        with contextlib.suppress(Exception):
            call_ray(ray.cancel, reference, force=force)

    def watch_task(self, function: Any, reference: Any) -> asyncio.Task[Exception] | None:
        """See `Hosts.watch_task`."""
        group = placement_group_in(task_options(function))
        if group is None:
            return None

        async def cancel_at_removal() -> Exception:
            await await_removal(group)
            self.cancel_task(reference, force=True)
            return TaskPlacementGroupRemoved()  # what Ray raises for a task that was queued

        return asyncio.create_task(cancel_at_removal())


def placement_group_in(options: Any) -> PlacementGroup | None:
    """Return the placement group specified in a Ray task's or actor's options, if any."""
    strategy = options.get("scheduling_strategy")
    group = getattr(strategy, "placement_group", options.get("placement_group"))
    return group if isinstance(group, PlacementGroup) and not group.is_empty else None


async def is_removed(group: PlacementGroup) -> bool:
    """Ask Ray whether a placement group was removed.

    An unknown group counts as removed, because it may belong to an earlier cluster.
    """
    with contextlib.suppress(Exception):  # Ray's control service is unavailable
        record = await in_thread(call_ray, placement_group_table, group)
        return not record or record["state"] == "REMOVED"
    return False


async def poll_removed(group: PlacementGroup) -> bool:
    """Return whether a placement group was removed, with rate limiting.

    Thousands of steps may be waiting on one group, so while it exists, Ray is queried only once
    every `POLL_S` seconds.
    """
    for known, deadline in _next_polls.copy().items():
        if deadline.expired:
            _next_polls.pop(known, None)
    if group in _next_polls:
        return False
    _next_polls[group] = Deadline(POLL_S)
    if not await is_removed(group):
        return False
    _next_polls.pop(group, None)
    return True


async def await_removal(group: PlacementGroup) -> None:
    """Wait until the group is removed."""
    while not await poll_removed(group):  # noqa: ASYNC110 - Ray has no event for that
        await asyncio.sleep(POLL_S)
