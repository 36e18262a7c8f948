"""Everything that a handle may ask of the context in which it is called.

A handle behaves differently inside a durable actor than in a program. Its calls get ids that are
the same when the calling code runs again, the runs that it starts get a parent, and the hosts must
learn who waits for whom. Only the context knows these things. But handles cannot import the classes
of the contexts, whose own types refer to handles, so the questions are declared here:

- `CallingContext` is the context of a method, of a workflow or of a step. Get it from
  `calling_context`.
- `CallingStep` adds what only the context of a step has. Get it from `calling_step`.

Users hold the same objects, as `paxos_ray.context()`. The underscores only keep these members out
of their sight: within the package, use them freely, and use no others.

Most members take the name of the handle's `island`, since a method may also use other islands. The
stores there know nothing of the calling actor, so it has no holder, parent or origin on them.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final, Protocol

from paxos_ray.client.response import Response
from paxos_ray.client.steps import TaskOrigin, current_step
from paxos_ray.client.waiting_writes import WaitingWrites
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.data.protocol import ActorName, Origin
from paxos_ray.handles.contexts import HandleContext
from paxos_ray.handles.idempotency import IdempotencyKey
from paxos_ray.handles.sending import Call
from paxos_ray.machines.actors.calls import Change
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.context import current_context
from paxos_ray.machines.operations import Operation


class CallingContext(HandleContext):
    """The context of the method, the workflow or the step that uses a handle. The members that have
    a body here give the answer of a plain method, which belongs to no run."""

    __slots__ = ()

    # -- who is calling -------------------------------------------------------------------------

    def _is_of(self, island: str, actor: ActorName | None) -> bool:
        """Whether the caller belongs to this actor."""
        raise NotImplementedError

    def _is_timer_of(self, island: str, actor: ActorName) -> bool:
        """Whether the caller is a method of this actor that one of its timers has called."""
        raise NotImplementedError

    def _handles_failures_of(self, island: str, actor: ActorName) -> bool:
        """Whether the caller is a method of this actor that a workflow names as its
        `on_failure`."""
        raise NotImplementedError

    def _parent_on(self, island: str) -> Parent | None:
        """The calling run, as the parent of the runs that it starts. None outside of a run."""
        return None

    def _holder_on(self, island: str) -> str:
        """The name under which the store retains the runs that the calling run starts, so that they
        do not expire while it may ask for their results. Empty if they are not retained."""
        return ""

    def _step_holder_on(self, island: str) -> str:
        """The name under which the store retains the idempotency keys of the calling step. Empty
        outside of a step, and if they are not retained."""
        return ""

    # -- after an erasure -----------------------------------------------------------------------

    def _is_erased(self) -> bool:
        """Whether the caller's actor was erased, so that it must call no more actors."""
        raise NotImplementedError

    def _allowed_write(self, operation: Operation) -> Operation | None:
        """The operation to send for a write, or None if an erasure forbids the write."""
        raise NotImplementedError

    # -- ids ------------------------------------------------------------------------------------

    def _id_for(self, call: Call) -> str:
        """A new id for a call of a handle. If the calling code runs again and makes the same calls,
        they get the same ids. In a step, it raises `TurnCancelled`, `InvalidArguments`."""
        raise NotImplementedError

    def _id_for_run(self, call: Call, group: str) -> str:
        """The id of the run that a call of `start` creates in this `group`."""
        return self._id_for(call)

    def _warn_of_own_start(self, island: str, actor: ActorName, id: str, text: str) -> None:
        """Warn with this `text` if the caller belongs to the run `id` of this actor."""

    # -- who waits for whom ---------------------------------------------------------------------

    def _note_call(
        self, island: str, target: ActorName | None, response: Response[Any]
    ) -> Origin | None:
        """Note a call of an actor, so that hosts can find actors that wait for each other. The
        `target` is None if the call does not queue behind that actor's turns. Returns the origin to
        send with the call. Raises `NestedCall`, `TurnCancelled`, `CircularCall`."""
        raise NotImplementedError

    def _note_wait(self, island: str, target: ActorName, wait: Future[Any]) -> None:
        """Note a wait for the end or the output of a run of the actor `target`, so that its host
        can be told to hurry."""
        raise NotImplementedError


class FailedRuns(Protocol):
    """The failed runs that an attempt at a step has waited for: see `FailedChildren`."""

    def retrying(self, run: RunName, /) -> Change[bool]:
        """The operation to send before the attempt gets the error of a run. Its answer says whether
        the store has retried the run instead."""

    def note(self, run: RunName, response: Response[Any], /) -> None:
        """Note that the attempt gets the error of a run."""


class CallingStep(CallingContext):
    """The context of one attempt at a step that uses a handle. The step may run again, and its
    outcome is recorded for good, so its calls need more care than those of a method."""

    __slots__ = ()

    # -- calls that must be applied once --------------------------------------------------------

    def _key_for_call(self, call: Call) -> IdempotencyKey | None:
        """The idempotency key for a call that has none. Later attempts get the same key for the
        same call. None if the step's options turn keys off. Raises `TooLarge`, and as `_id_for`."""
        raise NotImplementedError

    def _keeps_waiting(self) -> bool:
        """Whether a call should go on waiting through an outage, instead of raising an error."""
        raise NotImplementedError

    def _may_repeat(self) -> bool:
        """Whether a call with a key, or a query, may be sent again after its session has ended."""
        raise NotImplementedError

    def _waiting_writes(self) -> WaitingWrites:
        """The step's unanswered writes, which wait for room if the island is full."""
        raise NotImplementedError

    def _task_origin(self, island: str) -> TaskOrigin | None:
        """What a Ray task that gets a handle should know of the step, to detect mistakes. None if
        there is nothing to detect."""
        raise NotImplementedError

    # -- work that the step waits for -----------------------------------------------------------

    def _note_callee(self, island: str, callee: Callee, call: Response[Any] | None = None) -> None:
        """Note that the attempt waits for a run, or for this `call` of an actor. That work goes on
        if the attempt is given up, so an undo of the step has to wait for it."""
        raise NotImplementedError

    def _note_ended(self, callee: Callee) -> None:
        """Note that a run from `_note_callee` has completed."""
        raise NotImplementedError

    def _note_query(self, response: Response[Any]) -> None:
        """Note that a call is a query, which never waits for a run. Call it before `_note_call`."""
        raise NotImplementedError

    def _failed_children_on(self, island: str) -> FailedRuns | None:
        """For a wait that has found a failed run. None if the step must not retry that run."""
        raise NotImplementedError


def calling_context() -> CallingContext | None:
    """The context of the running method, workflow or step of a durable actor. None in a program,
    and in a method of a replicated object."""
    context = current_context.get()
    return context if isinstance(context, CallingContext) else None


calling_step: Final[Callable[[], CallingStep | None]] = current_step.get
"""Returns the context of the running step; None outside of one. Every call of an actor asks this,
so it is the variable's own method, and costs no call of a Python function."""


def current_parent(island: str) -> Parent | None:
    """The run whose method or step is running, as the parent of runs on this island."""
    context = current_context.get()
    return context._parent_on(island) if isinstance(context, CallingContext) else None


def with_run_id(start: Call, id: str) -> Call:
    """The call by which a replay knows the start of the run with this id."""
    method, args, kwargs = start
    return method, (id, *args), kwargs
