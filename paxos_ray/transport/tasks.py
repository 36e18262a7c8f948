"""The Ray tasks and Ray actors used by durable actor code."""

import asyncio
import contextlib
from typing import Any

import ray
from ray.exceptions import TaskPlacementGroupRemoved

from paxos_ray.transport import placement_groups
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.transport.ray_internals import is_detached_actor, is_known_actor, task_options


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
        group = placement_groups.group_in(task_options(function))
        if group is None:
            return None

        async def cancel_at_removal() -> Exception:
            await placement_groups.await_removal(group)
            self.cancel_task(reference, force=True)
            return TaskPlacementGroupRemoved()  # what Ray raises for a task that was queued

        return asyncio.create_task(cancel_at_removal())
