"""Implements `CallingStep`, the interface that a step offers to handles and clients.

A step may run again, but its calls must still be applied only once. Each call therefore gets an
idempotency key derived from the step's `call_id`, a digest of the call, and the number of equal
calls that the attempt has already made. A later attempt that makes the same calls gets the same
keys, and thus the same results. A refused call leaves its key unused, so it does not count.

The context also tracks the attempt's *callees*: the runs, requests and actors that it waits for.
Hosts use them to detect actors that wait for each other, and to make an undo wait for unfinished
work.
"""

import threading
from collections import ChainMap
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from typing import Any, Final

from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.home import IslandId, home
from paxos_ray.client.response import Response
from paxos_ray.client.steps import TaskOrigin
from paxos_ray.durable.calling.context_base import CallingStep, id_of_call, without_data
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.context import ActorGroup
from paxos_ray.durable.data.invocation import DetachedInvocation
from paxos_ray.durable.data.protocol import ActorName, Origin
from paxos_ray.durable.workflow_contexts.base import ContextOfRun
from paxos_ray.durable.workflow_contexts.call_targets import (
    WITHOUT_KEY,
    CallId,
    DeletedTargets,
    NumberedCall,
    StepNumbers,
    Write,
    write_of,
)
from paxos_ray.durable.workflow_contexts.changed_calls import ChangedCalls
from paxos_ray.durable.workflow_contexts.earlier_calls import (
    UNKNOWN,
    EarlierCalls,
    HeldKeys,
    KeyName,
    RepeatedClears,
    held_keys,
)
from paxos_ray.durable.workflow_contexts.handled_errors import handled_error
from paxos_ray.durable.workflow_contexts.key_limit import (
    Budget,
    KeyLimit,
    limit_in_old_journal,
    may_be_doubled_error,
)
from paxos_ray.durable.workflow_contexts.refused_calls import RefusedCalls
from paxos_ray.durable.workflow_contexts.step_records import StepRecords
from paxos_ray.durable.workflow_contexts.undone_calls import UndoneCalls
from paxos_ray.durable.workflows.diagnostics.other_islands import (
    expired_key_warning,
    foreign_start_warning,
)
from paxos_ray.durable.workflows.failed_children import FailedChildren
from paxos_ray.durable.workflows.journal import (
    Version,
    parse_seed,
)
from paxos_ray.durable.workflows.replay.step_identity import digest_of
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.handles.idempotency import DEFAULT_TTL_MS, IdempotencyKey
from paxos_ray.handles.methods import Method
from paxos_ray.handles.sending import Call
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.erasure_rows import RESULT_ERASED
from paxos_ray.machines.actors.schema.retention_rows import with_holder
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.classes.call_digest import CallForms, step_digests
from paxos_ray.machines.errors import (
    CircularCall,
    DoNotRetry,
    InvalidArguments,
    TurnCancelled,
    format_error,
)
from paxos_ray.machines.operations import Operation
from paxos_ray.wire.errors import PaxosError

_KEY_TTL_MS: Final = 24 * DEFAULT_TTL_MS
"""The lifetime of a key that no step retains: one day."""

_KEY_MARGIN_MS: Final = 3_600_000  # another island has its own clock, and a call can be delayed

_ERASURE_CHECK_TIMEOUT_S: Final = 10.0

_NOTE_TIMEOUT_S: Final = 5.0
"""How long an undo waits for its note. After that, it is more important to make the call."""

_UNKNOWN_CALL: Final = (
    "the step {} passes a function to {!r}, and an earlier attempt made a call to it that may be "
    "the same one: this run identifies functions by their bytecode, which changes with the code "
    "and with Python. The call was not made. To make it anyway, retry the run with new_keys=True"
)


class StepCalls(ContextOfRun, CallingStep):
    """The part of `StepContext` that handles an attempt's calls.

    `StepContext` adds what the step function itself uses: output, checkpoints and retry delays.
    """

    __slots__ = (
        *("_attempt", "_changed_calls", "_earlier_calls", "_numbering", "_limit", "_held"),
        *("_clears", "_deleted", "_queries", "_refused", "_starts", "_thread", "_undone"),
    )

    def __init__(self, group: ActorGroup, invocation: DetachedInvocation, attempt: Attempt) -> None:
        super().__init__(group, invocation)
        self._attempt = attempt
        self._changed_calls: ChangedCalls | None = None  # `StepRunner` sets it
        self._earlier_calls: EarlierCalls | None = None  # read on first use
        self._queries: set[Response[Any]] = set()  # the pending calls that are queries
        self._limit: KeyLimit | None = None  # created on first use
        self._held: HeldKeys | None = None  # see `_prepare_rerun`
        self._numbering: StepNumbers | None = None  # created on first use
        self._starts: dict[str, NumberedCall] = {}  # the unsent ones, by run ID
        self._thread: int | None = threading.get_ident()  # None once a coroutine has taken over
        self._undone: UndoneCalls | None = None  # created for the first call
        self._deleted: DeletedTargets | None = None  # likewise
        self._refused: RefusedCalls | None = None  # likewise
        self._clears: RepeatedClears | None = None  # see `_prepare_rerun`
        self._is_holder = attempt.step.holds

    @property
    def is_cancelled(self) -> bool:
        """Whether the step's outcome is no longer wanted.

        A thread cannot be interrupted, but it can poll this property. Once the step has read True,
        it counts as cancelled regardless of what it returns.
        """
        if self._attempt.is_over:
            self._attempt.has_noticed = True
        return self._attempt.has_noticed

    @property
    def _version(self) -> int:
        """The version of the run's journal."""
        return parse_seed(self._attempt.step.seed)[0]

    @property
    def _is_cleanup(self) -> bool:
        step = self._attempt.step
        return step.is_cleanup or step.options.undo

    # -- after an erasure -----------------------------------------------------------------------

    def _is_erased(self) -> bool:
        attempt = self._attempt
        if attempt.is_over and not attempt.is_erased:
            # A host is not notified of an erasure once it has lost the actor's slot.
            is_uninformed = (
                attempt.is_abandoned if attempt.is_detached else attempt.actor.slot.forgotten
            )
            if is_uninformed and not in_event_loop() and self._is_fenced_in_store():
                attempt.is_erased = True
        return attempt.is_erased

    def _allowed_write(self, operation: Operation) -> Operation | None:
        if not (self._attempt.is_over or self._attempt.is_erased):
            return operation
        allowed = without_data(operation)
        return allowed if allowed is operation or self._is_erased() else operation

    def _is_fenced_in_store(self) -> bool:
        """Look up an unused key of this step, which counts as erased if its run does."""
        island = self._group.island
        key = with_holder("", self._step_holder_on(self._group.island_id))
        query = query_of(self._group.name, Store.fetch, [("result or quota", key)])
        with suppress(PaxosError):  # an outage must not fail a step's write
            (found,) = call_store(island._client, query, _ERASURE_CHECK_TIMEOUT_S)  # noqa: SLF001
            return isinstance(found, tuple) and RESULT_ERASED in found
        return False

    # -- calls that must be applied once --------------------------------------------------------

    def _keeps_waiting(self) -> bool:
        # Even a stopped attempt waits during its grace period, so that it gets a late outcome.
        return not (self._attempt.is_abandoned and self.is_cancelled)

    def _may_repeat(self) -> bool:
        if self.is_cancelled:  # the call's key may already have been freed
            return False
        self._attempt.step.is_new = False  # keep its keys: the first copy may arrive late
        return True

    def _key_for_call(
        self, island: IslandId, call: Call, is_optional: bool = False
    ) -> IdempotencyKey | None:
        if not self._attempt.step.options.idempotency_keys:
            return None
        if not self._group.is_own[island] and self._is_repeat:
            called_ms = self._attempt.step.called_ms
            if called_ms and self._group.now_ms() - called_ms >= _KEY_TTL_MS - _KEY_MARGIN_MS:
                self._group.warn(expired_key_warning(self._attempt.method, island))
        budget = Budget.QUEUES if is_optional else Budget.OTHERS
        if self._has_notes:
            return self._checked_key(call, budget, is_own=bool(self._group.is_own[island]))
        if not self._key_limit().take(budget):
            self._group.warn(limit_in_old_journal(self._attempt.method, budget))
            return None
        id = self._identify(call)
        return self._key_named(KeyName(id.id), id.numbered)

    def _checked_key(self, call: Call, budget: Budget, is_own: bool) -> IdempotencyKey | None:
        """Return a call's key, in view of the step's other attempts."""
        self._check_replaced()
        write = write_of(call)
        limit = self._key_limit()
        is_within_limit = limit.take(Budget.OVERWRITES if write.role.is_repeatable else budget)
        key = None
        id = WITHOUT_KEY
        if self._held is not None:
            key, id = self._key_in_rerun(call, write, is_own, is_within_limit)
        elif is_within_limit:
            id = self._identify(call)
            key = self._key_named(KeyName(id.id), id.numbered)
        limit.note(write, has_key=key is not None)
        self._note_write(write, id)
        if key and self._deleted is not None and self._deleted.must_apply(call, write, id.id):
            own_id = id_of_call(self.call_id, id.id, self._attempt.number)
            return self._key_named(KeyName(own_id), id.numbered)
        if key is None or self._refused is None or not isinstance(call[0], Method):
            return key
        refusal = self._refused.replay(id)
        return key if refusal is None else key._replace(refusal=refusal)

    def _key_in_rerun(
        self, call: Call, write: Write, is_own: bool, is_within_limit: bool
    ) -> tuple[IdempotencyKey | None, CallId]:
        """Return a call's key and ID. A key that the step already holds is used past the limit."""
        assert self._held is not None
        target = write.target.object
        clears = self._clears if is_own else None
        id = self._identify(call, may_differ=clears is not None and target in clears.refills)
        name = KeyName(id.id) if clears is None else clears.add(write, call, id, self._key_named)
        may_be_doubled = self._key_limit().may_be_doubled(write)
        if is_within_limit and not may_be_doubled:
            return self._key_named(name, id.numbered), id
        held = self._held(target) if is_own else {UNKNOWN}
        if name in held:
            return self._key_named(name, id.numbered), id
        with self._lock:
            self._numbers.give_back(id.digest, id.numbered)
        if clears is not None:
            clears.give_up(target)
        if may_be_doubled or (UNKNOWN in held and not write.role.is_repeatable):
            raise may_be_doubled_error(self._attempt.method, write)
        return None, WITHOUT_KEY

    def _key_named(self, name: KeyName, numbered: NumberedCall | None = None) -> IdempotencyKey:
        self._check_replaced()
        key = with_holder(str(name), self._step_holder_on(self._group.island_id))
        if numbered is None or self._version < Version.REUSED_NUMBERS:
            return IdempotencyKey(key, _KEY_TTL_MS, self._attempt.keys)
        return IdempotencyKey(
            key, _KEY_TTL_MS, self._attempt.keys, numbered.on_sent, numbered.tries
        )

    def _check_replaced(self) -> None:
        """Keep a replaced attempt's cleanup from undoing calls that the next attempt relies on."""
        if self._attempt.is_replaced:
            self._attempt.has_noticed = True
            raise TurnCancelled(f"another attempt at {self._attempt.method} has replaced this one")

    @property
    def _has_notes(self) -> bool:
        """Whether the attempt's calls are checked against those of the step's other attempts."""
        step = self._attempt.step
        is_checked = step.options.idempotency_keys and not step.target.is_repeatable
        return is_checked and self._version >= Version.STEP_NOTES and not self._is_over

    @property
    def _records(self) -> StepRecords:
        client = self._group.island._client  # noqa: SLF001 - same package
        step = self._invocation.actor_key, self.run_id, self._attempt.step.tag
        return StepRecords(client, self._group.name, *step)

    def _prepare_rerun(self) -> None:
        """Let an attempt other than the first compare its calls with those made before."""
        if self._has_notes:
            self._held = held_keys(self._records)
            self._clears = RepeatedClears(self._held, self.call_id, self._ids)

    def _key_limit(self) -> KeyLimit:
        with self._lock:
            if self._limit is None:
                self._limit = KeyLimit(self._records, is_repeat=self._held is not None)
            return self._limit

    def _note_write(self, write: Write, id: CallId) -> None:
        with self._lock:
            if self._undone is None or self._refused is None:
                is_repeat = self._clears is not None
                self._undone = UndoneCalls(self._records, self._attempt.number, is_repeat)
                self._refused = RefusedCalls(self._records, is_repeat)
                self._deleted = DeletedTargets(self._records, is_repeat)
            undone, refused = self._undone, self._refused
        noting = refused.note_earlier(id, write.target)
        noting = undone.add(write, id, handled_error(self._thread)) or noting
        if noting is not None and not in_event_loop():  # a call to an actor could overtake it
            with suppress(PaxosError):
                noting.result(_NOTE_TIMEOUT_S)

    def _note_deletion(self, call: Call) -> None:
        if self._has_notes:
            write = write_of(call)
            self._note_write(write, self._identify(call))
            if self._deleted is not None:
                self._deleted.note_deletion(write.target)

    def _note_failure(self, error: BaseException) -> None:
        """Record the error that has ended the attempt."""
        if self._undone is not None:
            self._undone.note_end(error)
        if self._refused is not None:
            self._refused.note_failure(error)

    @property
    def _must_check_calls(self) -> bool:
        """Whether `_check_calls` has anything to do."""
        return self._undone is not None and self._clears is not None

    def _check_calls(self) -> None:
        """Reconcile the calls of an attempt that has returned with earlier attempts'. Blocks.

        Raises `IdempotencyConflict`, or any error from the island.
        """
        if self._undone is not None and self._clears is not None:
            self._undone.check(self._attempt.method, self._ids, self._clears.refills)
            self._clears.finish(self._key_named)

    def _refusals(self) -> Collection[str]:
        return self._attempt.step.refusals

    def _step_holder_on(self, island: IslandId) -> str:
        of_run = self._holder_on(island)
        return of_run + self._attempt.step.tag if of_run else ""

    def _id_for_run(self, call: Call, group: str) -> str:
        id, _, numbered = call_id = self._identify(call)
        if self._has_notes:
            self._note_write(write_of(call), call_id)
        if self._version >= Version.REUSED_NUMBERS:
            self._starts[id] = numbered
        return id

    def _note_sent_start(self, run_id: str, response: Response[Any] | None) -> None:
        """Serve as `IdempotencyKey.on_sent` for a start, whose run ID acts as its key."""
        if (numbered := self._starts.pop(run_id, None)) is not None:
            numbered.on_sent(response)

    def _identify(self, call: Call, may_differ: bool = False) -> CallId:
        """Return an ID for a call, derived from the full content of its arguments.

        Unlike a workflow method, a step may make different calls when it runs again, and those must
        get different IDs. That causes a warning unless the call `may_differ`.
        """
        self._check_replaced()
        if self._attempt.step.target.is_repeatable:  # the step is this one call
            return self._next_id("")
        method, args, kwargs = call
        version = self._version
        try:
            with home.set(self._group.island._client):  # noqa: SLF001 - same package
                handle_digest = digest_of(method)
                own, forms = step_digests(handle_digest, args, kwargs, version >= Version.CONTENTS)
        except Exception as error:
            raise InvalidArguments(
                f"the arguments of a step's call cannot be compared: {format_error(error)}. Pass "
                "simpler values, or use step.options(idempotency_keys=False)"
            ) from error
        is_portable = version >= Version.PORTABLE_DIGESTS
        digest = (forms.portable if forms and is_portable else own).hex()
        if (changed := self._changed_calls) is not None and not may_differ:
            changed.add(self.call_id, self._attempt.number, call, handle_digest, digest)
        # A function's portable form changes when a deployment adds its text.
        if forms and self._has_run_before and (forms.has_code or not is_portable):
            if changed is None or not changed.saw_first_attempt(self.call_id):
                return self._id_for_repeat(method, digest, forms, is_portable)
        return self._next_id(digest)

    @property
    def _numbers(self) -> StepNumbers:
        """The numbers of the attempt's calls. Hold `_lock` to use them."""
        if self._numbering is None:
            self._numbering = StepNumbers(self._ids)
        return self._numbering

    def _next_id(self, digest: str) -> CallId:
        with self._lock:
            numbered = self._numbers.take(digest)
        return CallId(id_of_call(self.call_id, digest, numbered.number), digest, numbered)

    def _id_for_repeat(
        self, method: Any, digest: str, forms: CallForms, is_portable: bool
    ) -> CallId:
        """Return the ID for a call that an earlier attempt may have made with another digest."""
        earlier = self._earlier_calls or self._read_earlier_calls()
        digests = list(dict.fromkeys((digest, *(form.hex() for form in forms.earlier))))
        with self._lock:
            earlier = self._earlier_calls = self._earlier_calls or earlier
            usual = self._next_id(digest)
            if usual.numbered.tries:
                return usual
            before = ChainMap({digest: usual.numbered.number - 1}, self._ids)
            found = earlier.find(digests, before)
            if found is None and forms.has_code and not is_portable and isinstance(method, Method):
                name = method._object  # noqa: SLF001 - internal API
                if earlier.has_unrepeated(name, before):
                    usual.numbered.on_sent(None)
                    raise DoNotRetry(_UNKNOWN_CALL.format(self._attempt.method, name))
            if found is None:
                return usual
            digest, count = found
            self._ids[digest] = count  # so that a checkpoint counts it too
        return usual._replace(id=id_of_call(self.call_id, digest, count))

    def _read_earlier_calls(self) -> EarlierCalls:
        step = self._invocation.actor_key, self.run_id, [self._attempt.step.tag]
        query = query_of(self._group.name, Store.held_keys, *step)
        held = call_store(self._group.island._client, query, None)  # noqa: SLF001 - same package
        return EarlierCalls(self.call_id, ((name, key) for _, name, key in held))

    @property
    def _has_run_before(self) -> bool:
        return not self._attempt.step.is_new

    def _end_calls(self, has_succeeded: bool) -> None:
        """Compare this finished attempt's calls with those of earlier attempts, and forget them."""
        attempt = self._attempt
        with self._lock:
            self._numbers.close()
            self._undone = self._refused = self._clears = None
        if self._changed_calls is None or attempt.step.target.is_repeatable:
            return
        if attempt.number > 1:
            self._changed_calls.compare(self.call_id, attempt.method, attempt.number, self._ids)
        if has_succeeded and not attempt.is_over:
            self._changed_calls.forget(self.call_id)

    @property
    def _is_repeat(self) -> bool:
        """Whether an earlier attempt may have made calls, which should not be applied again."""
        step = self._attempt.step
        return self._attempt.number > 1 and not step.is_new and step.options.idempotency_keys

    def _task_origin(self, island: IslandId) -> TaskOrigin | None:
        is_task = self._attempt.step.target.is_remote and self._group.is_own[island]
        if not (is_task or self._is_repeat):
            return None
        actor = (self._group.name, self._invocation.actor_key) if is_task else None
        return TaskOrigin(self._attempt.method, actor, self._is_repeat)

    # -- work that the step waits for -----------------------------------------------------------

    def _note_call(
        self, island: IslandId, target: ActorName | None, response: Response[Any]
    ) -> Origin | None:
        if self._is_of(island, target):
            raise CircularCall(
                f"the step {self._attempt.method} calls its own actor, which waits for the run. "
                "Use `self` in the workflow, or send a message"
            )
        origin = super()._note_call(island, target, response)
        if origin is None:
            return None
        # The whole run occupies the actor, so a wait cycle passes through the run.
        origin = origin._replace(turn_id=self.run_id)
        return origin.cleaning_up() if self._is_cleanup and self._parent_on(island) else origin

    def _note_callee(
        self, island: IslandId, callee: Callee, call: Response[Any] | None = None
    ) -> None:
        callees = self._attempt.callees
        if self._group.is_own[island]:
            callees[callee if call is None else call] = callee
            if call is not None:
                call.when_done(partial(callees.pop, call, None))
            if self._attempt.on_callee is not None:
                self._attempt.on_callee(callee)
        else:
            foreign = self._attempt.foreign_callees
            foreign[(island, callee) if call is None else call] = island
            if call is not None:
                call.when_done(partial(foreign.pop, call, None))
        self._attempt.has_had_callees = True

    def _note_ended(self, island: IslandId, callee: Callee) -> None:
        if self._group.is_own[island]:
            self._attempt.callees.pop(callee, None)
        if island != self._group.island_id:  # a gateway may have been recognized in the meantime
            self._attempt.foreign_callees.pop((island, callee), None)

    def _note_start(self, island: IslandId) -> None:
        if not self._group.is_own[island]:
            self._group.warn(foreign_start_warning(self._attempt.method))

    def _note_refusal(self, idempotency_key: str, error: Exception) -> None:
        if (failures := self._failed_children_on(self._group.island_id)) is not None:
            failures.note_refusal(idempotency_key, error)

    def _note_query(self, response: Response[Any]) -> None:
        self._queries.add(response)
        response.when_done(partial(self._queries.discard, response))

    def _failed_children_on(self, island: IslandId) -> FailedChildren | None:
        parent = self._parent_on(island)
        attempt = self._attempt
        if parent is None or attempt.is_over:
            return None
        with self._lock:
            if attempt.failed_children is None:
                # After a cancellation, the run must not retry its earlier children. An undo may do
                # so, and therefore does not count as a cleanup here.
                parent = parent._replace(is_cleanup=attempt.step.is_cleanup)
                attempt.failed_children = FailedChildren(parent, self._numbers.total)
        children: FailedChildren = attempt.failed_children
        return children

    def _awaited_runs(self) -> list[ActorName]:
        """Return the `_awaited_actors` that can respond only if their runs make progress.

        Excludes the targets of queries. Thread-safe.
        """
        return self._awaited_actors(ignored=self._queries)
