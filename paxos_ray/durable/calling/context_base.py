"""The interface between a handle and the context in which it is called.

A handle behaves differently inside a durable actor than in a program. Its calls need IDs that stay
the same when the calling code runs again, the runs that it starts need a parent, and the hosts must
learn who is waiting for whom. Only the context has this information. Handles cannot import the
context classes, whose own types refer to handles, so the interface is declared here:

- `CallingContext` is the context of a method, workflow or step. Get it from `calling_context`.
- `CallingStep` adds the members that are specific to steps. Get it from `calling_step`.

`paxos_ray.context()` returns the same objects to users. The leading underscores only hide these
members from users. Within the package, use these members freely, but do not use any others.

Most members take the ID of the handle's `island`, because a method may also use other islands.
Stores on those islands do not know the calling actor, so it has no holder, parent or origin there.
"""

from collections.abc import Callable, Collection
from concurrent.futures import Future
from hashlib import blake2b
from typing import Any, Final, Protocol

from paxos_ray.client.home import IslandId
from paxos_ray.client.response import Response
from paxos_ray.client.steps import TaskOrigin, current_step
from paxos_ray.client.waiting_writes import WaitingWrites
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.data.protocol import ActorName, Origin
from paxos_ray.handles.contexts import HandleContext
from paxos_ray.handles.idempotency import IdempotencyKey
from paxos_ray.handles.sending import Call
from paxos_ray.machines.actors.calls import Store, is_start, unwrapped, wire_name
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.schema.rows import Plain
from paxos_ray.machines.actors.schema.signal_rows import signalled_run
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.context import current_context
from paxos_ray.machines.operations import REGISTRY, Operation, kind_in_name
from paxos_ray.machines.standard.base import declaration_of

_STORING_ACTOR_METHODS: Final = (
    wire_name(Store.post),
    wire_name(Store.deliver),
    wire_name(Store.keep_value),
    wire_name(Store.ask_run),
)


class CallingContext(HandleContext):
    """The context of the method, workflow or step that uses a handle.

    The default implementations are for a plain method, which does not belong to a run.
    """

    __slots__ = ()

    # -- who is calling -------------------------------------------------------------------------

    def _is_of(self, island: IslandId, actor: ActorName | None) -> bool:
        """Return whether the caller belongs to this actor."""
        raise NotImplementedError

    def _is_timer_of(self, island: IslandId, actor: ActorName) -> bool:
        """Return whether the caller is a method of this actor that one of its timers invoked."""
        raise NotImplementedError

    def _handles_failures_of(self, island: IslandId, actor: ActorName) -> bool:
        """Return whether the caller is a workflow's `on_failure` handler on this actor."""
        raise NotImplementedError

    def _parent_on(self, island: IslandId) -> Parent | None:
        """Return the calling run as the parent for runs that it starts, or None outside a run."""
        return None

    def _holder_on(self, island: IslandId) -> str:
        """Return the holder name under which the store retains the calling run's children.

        Retained children do not expire while the run may still ask for their results. The name is
        empty if they are not retained.
        """
        return ""

    def _step_holder_on(self, island: IslandId) -> str:
        """Return the holder name under which the store retains the step's idempotency keys.

        The name is empty outside a step or if the keys are not retained.
        """
        return ""

    # -- after an erasure -----------------------------------------------------------------------

    def _is_erased(self) -> bool:
        """Return whether the caller's actor was erased and must not call any more actors."""
        raise NotImplementedError

    def _allowed_write(self, operation: Operation) -> Operation | None:
        """Return the operation to send for a write, or None if an erasure forbids the write."""
        raise NotImplementedError

    # -- IDs ------------------------------------------------------------------------------------

    def _id_for_run(self, call: Call, group: str) -> str:
        """Return a new ID for the run that a `start` call creates in `group`.

        If the calling code runs again and makes the same calls, they receive the same IDs. In a
        step, this can raise `TurnCancelled` or `InvalidArguments`.
        """
        raise NotImplementedError

    def _warn_of_own_start(self, island: IslandId, actor: ActorName, id: str, text: str) -> None:
        """Issue the warning `text` if the caller belongs to this actor's run `id`."""

    # -- who waits for whom ---------------------------------------------------------------------

    def _note_call(
        self, island: IslandId, target: ActorName | None, response: Response[Any]
    ) -> Origin | None:
        """Record an actor call so that hosts can detect actors that wait for each other.

        `target` is None if the call does not queue behind the target's turns. Returns the origin to
        send with the call. Can raise `NestedCall`, `TurnCancelled` or `CircularCall`.
        """
        raise NotImplementedError

    def _note_wait(self, island: IslandId, target: ActorName, wait: Future[Any]) -> None:
        """Record a wait for a run on the actor `target` to end or produce output.

        The target's host can then be told to prioritize the run.
        """
        raise NotImplementedError


class FailedRuns(Protocol):
    """The failed runs that a step attempt has waited for. See `FailedChildren`."""

    parent: Plain[Parent]
    """The attempt's run, as a plain `Parent`."""

    def note_kinship(self, run: RunName, is_child: bool, /) -> None:
        """Record whether another attempt could retry a failed run."""

    def note(self, run: RunName, response: Response[Any], /) -> None:
        """Record that the attempt is receiving a run's error."""


class CallingStep(CallingContext):
    """The context of a step attempt that uses a handle.

    A step may run again, and its outcome is recorded permanently, so its calls need more care than
    a method's calls.
    """

    __slots__ = ()

    # -- calls that must be applied once --------------------------------------------------------

    def _key_for_call(
        self, island: IslandId, call: Call, is_optional: bool = False
    ) -> IdempotencyKey | None:
        """Return an idempotency key for a call that has none.

        Later attempts receive the same key for the same call. Returns None if the step's options
        disable keys, or if the step has used up its optional keys, which are counted separately.
        Can raise `TooLarge` or the errors of `_id_for_run`.
        """
        raise NotImplementedError

    def _note_deletion(self, call: Call) -> None:
        """Record a call that deletes an actor. It has no key, so that it needs no space."""
        raise NotImplementedError

    @property
    def _has_run_before(self) -> bool:
        """Whether an earlier attempt failed or was lost."""
        raise NotImplementedError

    def _refusals(self) -> Collection[str]:
        """Return the step's `Step.refusals`."""
        raise NotImplementedError

    def _keeps_waiting(self) -> bool:
        """Return whether a call should keep waiting through an outage instead of raising."""
        raise NotImplementedError

    def _may_repeat(self) -> bool:
        """Return whether a keyed call or a query may be resent after its session ends."""
        raise NotImplementedError

    def _waiting_writes(self) -> WaitingWrites:
        """Return the step's unanswered writes, which wait for space if the island is full."""
        raise NotImplementedError

    def _task_origin(self, island: IslandId) -> TaskOrigin | None:
        """Describe the step for a Ray task that receives a handle, so it can detect mistakes.

        Returns None if there is nothing to detect.
        """
        raise NotImplementedError

    # -- work that the step waits for -----------------------------------------------------------
    # Only `Dependency` calls these, except for `_note_query` and `_note_start`.

    def _note_callee(
        self, island: IslandId, callee: Callee, call: Response[Any] | None = None
    ) -> None:
        """Record that the attempt is waiting for a run, a request or the actor call `call`.

        The callee keeps running if the attempt is abandoned, so the step's undo must wait for it.
        """
        raise NotImplementedError

    def _note_ended(self, island: IslandId, callee: Callee) -> None:
        """Record that a run or request passed to `_note_callee` has completed."""
        raise NotImplementedError

    def _note_start(self, island: IslandId) -> None:
        """Warn if the run that the step is starting cannot be a child of the step's run."""
        raise NotImplementedError

    def _note_refusal(self, idempotency_key: str, error: Exception) -> None:
        """Record that the attempt is receiving the refusal of a request, on any island."""
        raise NotImplementedError

    def _note_query(self, response: Response[Any]) -> None:
        """Mark a call as a query, which never waits for a run. Call this before `_note_call`."""
        raise NotImplementedError

    def _failed_children_on(self, island: IslandId) -> FailedRuns | None:
        """Return the tracker to use when a wait finds that a run has failed.

        Returns None if the step must not retry that run.
        """
        raise NotImplementedError


def calling_context() -> CallingContext | None:
    """Return the context of the running durable actor method, workflow or step.

    Returns None in a program or in a method of a replicated object.
    """
    context = current_context.get()
    return context if isinstance(context, CallingContext) else None


calling_step: Final[Callable[[], CallingStep | None]] = current_step.get
"""Return the context of the running step, or None outside a step.

Every actor call uses this, so it is the context variable's own method, which avoids the cost of a
Python function call.
"""


def current_parent(island: IslandId) -> Parent | None:
    """Return the run whose method or step is executing, as a parent for runs on this island."""
    context = current_context.get()
    return context._parent_on(island) if isinstance(context, CallingContext) else None


def context_id(name: str) -> str:
    """Return the `call_id` of the context whose invocation has this name."""
    return blake2b(name.encode("utf-8", "surrogatepass"), digest_size=16).hexdigest()


def id_of_call(context_id: str, subject: str, count: int) -> str:
    """Return the ID for call number `count` among a context's calls with the digest `subject`."""
    return blake2b(f"{context_id} {subject} {count}".encode(), digest_size=16).hexdigest()


def with_run_id(start: Call, id: str) -> Call:
    """Return the call that identifies the start of the run with this ID during a replay."""
    method, args, kwargs = start
    return method, (id, *args), kwargs


def without_data(operation: Operation) -> Operation | None:
    """Return what an erased actor's step or method sends for `operation`, or None to reject it.

    The step must store no more data. But its locks, permits and queue items belong to its host's
    session, which outlives the step, so other work would wait forever if it could not return them.
    """
    plain = unwrapped(operation)
    name, method, arguments = plain
    match method, arguments:
        case "queue.retry", (delivery, delay_ms, priority, _reason):  # the reason quotes an error
            return name, method, (delivery, delay_ms, priority, None)
        case "queue.retry", _:
            return operation
        case "queue.bury", (delivery, *_):
            return name, method, (delivery, None)
        case "queue.answer", (delivery, _):  # its `with` block will no longer return the item
            return name, "queue.release", (delivery,)
    kind = kind_in_name(method)
    if name == REGISTRY:
        is_allowed = method == "create"
    elif kind == "actors":
        is_signal = signalled_run(plain) is not None
        is_allowed = not (is_signal or is_start(plain) or method in _STORING_ACTOR_METHODS)
    else:
        is_allowed = declaration_of(method).role.is_cleanup
    return operation if is_allowed else None
