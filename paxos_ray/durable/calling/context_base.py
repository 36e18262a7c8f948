"""The part of `ActorContext` that handles use. They cannot import that class, since its types
refer to them."""

from __future__ import annotations

from concurrent.futures import Future
from typing import Any

from paxos_ray.client.response import Response
from paxos_ray.durable.data.protocol import ActorName, Origin
from paxos_ray.handles.sending import Call
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.context import current_context


class CallingContext:
    """The context of the durable actor that makes a call."""

    __slots__ = ()

    def _id_for(self, call: Call) -> str:
        """See `ActorContext._id_for`."""
        raise NotImplementedError

    def _id_for_run(self, call: Call, group: str) -> str:
        """The id of the run that a call of `start` creates in this `group`."""
        return self._id_for(call)

    def _warn_of_own_start(self, island: str, actor: ActorName, id: str, text: str) -> None:
        """Warn with this `text` if the context belongs to the run `id` of this actor."""

    def _step_holder_on(self, island: str) -> str:
        """The holder of the context's idempotency keys on an island; empty unless it is a step."""
        return ""

    def _holder_on(self, island: str) -> str:
        """The holder of the runs that it starts on an island; empty if it holds none."""
        return ""

    def _parent_on(self, island: str) -> Parent | None:
        """The parent of the runs that it starts on an island; None if they have none."""
        return None

    def _is_of(self, island: str, actor: ActorName | None) -> bool:
        """See `ActorContext._is_of`."""
        raise NotImplementedError

    def _note_call(
        self, island: str, target: ActorName | None, response: Response[Any]
    ) -> Origin | None:
        """See `ActorContext._note_call`."""
        raise NotImplementedError

    def _note_wait(self, island: str, target: ActorName, wait: Future[Any]) -> None:
        """See `ActorContext._note_wait`."""
        raise NotImplementedError


def current_parent(island: str) -> Parent | None:
    """The run whose method or step is running, as the parent of runs on this island."""
    context = current_context.get()
    return context._parent_on(island) if isinstance(context, CallingContext) else None


def with_run_id(start: Call, id: str) -> Call:
    """The call by which a replay knows the start of the run with this id."""
    method, args, kwargs = start
    return method, (id, *args), kwargs
