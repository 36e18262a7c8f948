"""Moves a detached step that Ray is trying to start on a lost node.

Such a step would wait until Ray gives up on the node. Its process can be killed safely, because an
actor cannot call its own `run` method before Ray lists it as alive. A step that is already running
must wait for Ray instead: behind a network partition, its process may still be writing files.
"""

from collections.abc import Callable, Collection
from typing import Any

from ray.exceptions import RayError

from paxos_ray.client.event_loop import in_thread
from paxos_ray.retry import Deadline
from paxos_ray.transport.node_probes import is_node_silent
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.transport.ray_internals import ActorRecord, actor_record
from paxos_ray.wire.labels import NODE_ID, none_of

CHECK_DELAYS_S = (2.0, 2.0, 4.0, 8.0, 16.0)
"""The delays between checks of a pending process. They end, as thousands may wait for one GPU."""

MAX_REMEMBERED = 10_000

HasRoom = Callable[[ActorRecord, Collection[str]], bool]
"""Returns whether such an actor could start now on a node other than the given ones."""


class StrandedSteps:
    """Remembers which nodes the next attempt of each stranded step must avoid."""

    def __init__(self, has_room: HasRoom) -> None:
        self.has_room = has_room
        self._avoided: dict[str, list[str]] = {}  # keyed by the step's tag

    def watch(self, tag: str) -> StartWatch:
        """Begin watching the start of a step's next attempt."""
        return StartWatch(self, tag, self._avoided.pop(tag, []))

    def note(self, tag: str, nodes: list[str]) -> None:
        """Have a step's next attempt avoid these nodes."""
        self._avoided[tag] = nodes
        if len(self._avoided) > MAX_REMEMBERED:  # a cancelled step has no next attempt
            del self._avoided[next(iter(self._avoided))]


class StartWatch:
    """Watches one attempt's process until it has started. It must avoid the `avoided` nodes."""

    def __init__(self, steps: StrandedSteps, tag: str, avoided: list[str]) -> None:
        self._steps = steps
        self._tag = tag
        self._avoided = avoided
        self._delays_s = iter(CHECK_DELAYS_S)
        self._next_check = Deadline(next(self._delays_s))

    def selector(self) -> dict[str, str]:
        """Return the label selector that keeps the process off the lost nodes."""
        return {NODE_ID: none_of(self._avoided)} if self._avoided else {}

    async def is_stranded(self, actor: Any) -> bool:
        """Return whether the process is pending on a lost node, although another has capacity."""
        if not self._next_check.expired:
            return False
        self._next_check = Deadline(next(self._delays_s, None))
        try:
            record = await actor_record(actor)
            is_pinned = record.group is not None or (NODE_ID in record.labels and not self._avoided)
            if not record.is_pending or is_pinned:
                self._next_check = Deadline(None)
                return False
            avoided = [*self._avoided, record.node]
            if not await is_node_silent(record.node):
                return False
            if not await in_thread(call_ray, self._steps.has_room, record, avoided):
                return False
            if not (await actor_record(actor)).is_pending:  # it started during the probe
                return False
        except RayError, KeyError, OSError:  # Ray's control service is down or has no record
            return False
        self._steps.note(self._tag, avoided)
        return True
