"""What `paxos_ray.context()` returns in a workflow, and in one of its steps."""

from __future__ import annotations

import asyncio
import os
import pickle
import threading
from _thread import start_new_thread
from collections.abc import Callable
from concurrent.futures import Future
from datetime import UTC, datetime
from functools import partial
from hashlib import blake2b
from math import inf
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn, Protocol
from uuid import UUID

from paxos_ray.client.home import AtHome
from paxos_ray.client.response import Response
from paxos_ray.client.steps import TaskOrigin
from paxos_ray.client.waiting_writes import WaitingWrites
from paxos_ray.durable.calling.context_base import with_run_id
from paxos_ray.durable.calling.large_values import check_size
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.context import ActorContext, ActorGroup
from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.data.invocation import Invocation
from paxos_ray.durable.data.protocol import ActorName, Origin
from paxos_ray.durable.data.values import pack_arguments
from paxos_ray.durable.inspection import time_of
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.workflows.execution import ContinueAsNew, Execution
from paxos_ray.durable.workflows.failed_children import FailedChildren
from paxos_ray.durable.workflows.journal import (
    CHECKPOINT,
    EMITTED,
    KEEP,
    OUTPUT,
    Entry,
    Version,
    parse_seed,
)
from paxos_ray.durable.workflows.run import noting_runs
from paxos_ray.durable.workflows.step_identity import Seen, digest_of
from paxos_ray.durable.workflows.step_output import WaitingOutput
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.handles.idempotency import DEFAULT_TTL_MS, IdempotencyKey
from paxos_ray.handles.sending import Call, Message
from paxos_ray.machines.actors.calls import Store, StoreReader, wire_name
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.schema.holders import holder_of_run, with_holder
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.run_rows import MAX_RUN_BYTES
from paxos_ray.machines.actors.schema.step_rows import AttemptView, Callee, with_digest
from paxos_ray.machines.actors.starts import is_start, unwrapped
from paxos_ray.machines.classes.call_digest import call_digest, content_digest
from paxos_ray.machines.errors import (
    CircularCall,
    DoNotRetry,
    InvalidArguments,
    NoContext,
    TooLarge,
    TurnCancelled,
    format_error,
)
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import unqualified
from paxos_ray.machines.pickling.annotations import signature_of
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from paxos_ray.machines.values.checks import text
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import ProcessForked, UpgradeNeeded

MAX_KEYS: Final = 10_000
"""The most idempotency keys of one attempt at a step. All calls of an island share their room."""

MAX_CHECKPOINT_BYTES: Final = 1 << 20

MAX_CHECKPOINT_CALLS: Final = 2 * MAX_KEYS
"""The most different calls and starts that a checkpoint counts, over all attempts."""

_KEY_TTL_MS: Final = 24 * DEFAULT_TTL_MS
_CHECK_INTERVAL_S: Final = 0.05

_first_use = threading.RLock()


class _Checkpoint(NamedTuple):
    """It is stored as a plain tuple. It counts the step's equal `calls`, and its `outputs`."""

    payload: bytes
    generation: int
    calls: dict[str, int] | None = None
    outputs: int | None = None


class StepGroup(ActorGroup, Protocol):
    """What the context of a step needs from its host or its process."""

    code: ActorClass


class _Room(NamedTuple):
    """What the output and the writes of an attempt need to wait for room. Methods of its context
    would form a cycle, which keeps the step's large values in memory."""

    group: StepGroup
    attempt: Attempt
    report: Callable[[Attempt, Entry], None]

    def add_output(self, payload: bytes) -> None:
        self.report(self.attempt, Entry(OUTPUT, payload=payload))

    def is_full(self) -> bool:
        return OVER_QUOTA in self.group.full()

    def is_over(self) -> bool:
        return self.attempt.is_over or self.group.island._client.closed  # noqa: SLF001

    def gives_up(self) -> bool:
        """As `is_over`. Without its writes, the attempt counts as cancelled, whatever it
        returns."""
        if self.is_over():
            self.attempt.has_noticed = True
        return self.attempt.has_noticed


class _ContextOfRun(ActorContext):
    """What the contexts of a method and of its steps have in common."""

    __slots__ = ("_holds", "run_id")

    _holds: bool  # a run whose journal has version 1 does not
    run_id: str

    @property
    def _cause_id(self) -> str:
        return self.run_id

    def _holder_on(self, island: str) -> str:
        """See `CallingContext._holder_on`."""
        if not self._holds or island != self._group.island.name:
            return ""
        return holder_of_run(self._group.id, self._invocation.actor_key, self.run_id)

    def _parent_on(self, island: str) -> Parent | None:
        """See `CallingContext._parent_on`."""
        if self._group.level() < Feature.FAMILIES or island != self._group.island.name:
            return None
        return Parent(self._group.name, self._invocation.actor_key, self.run_id, self._is_cleanup)

    @property
    def _is_cleanup(self) -> bool:
        """See `Parent`."""
        raise NotImplementedError


class RunContext(_ContextOfRun):
    """The context of a workflow's method. All that it returns is the same in each replay.

    Messages leave when the method next waits. Timers and `delete` take effect together with the new
    state, if the method returns."""

    __slots__ = ("_execution", "_random", "_uuids")

    def __init__(
        self, group: ActorGroup, invocation: Invocation, run_id: str, execution: Execution
    ) -> None:
        super().__init__(group, invocation)
        self._execution = execution
        self._holds = execution.version >= Version.HOLDERS
        self._uuids = 0
        self._random: Random | None = None
        self.run_id = run_id
        """The id of this run."""

    @property
    def now(self) -> datetime:
        """The time in UTC at which the method last got the outcome of a step, a timer or a
        signal."""
        return time_of(self._execution.loop.now_ms)

    @property
    def random(self) -> Random:
        """The random generator of this run."""
        self._execution.check_loop()
        if self._random is None:
            self._random = Random(self._execution.seed)
        return self._random

    @property
    def is_replaying(self) -> bool:
        """Whether this line has run before, or the run is being dropped from memory. Use it only to
        leave out logging."""
        return self._execution.is_replaying

    @property
    def _is_cleanup(self) -> bool:
        return self._execution.is_cancelled

    def uuid(self) -> UUID:
        """A new UUID."""
        self._execution.check_loop()
        self._uuids += 1
        name = f"{self._execution.seed} {self._uuids}".encode()
        return UUID(bytes=blake2b(name, digest_size=16).digest(), version=4)

    async def receive(self, name: str) -> Any:
        """Wait for the next signal of this name, and return its value. One that has come earlier is
        returned at once. Limit the wait with `asyncio.timeout`."""
        self._execution.check_loop()
        task: Any = asyncio.current_task()
        is_whole_task = getattr(task.get_coro(), "cr_code", None) is RunContext.receive.__code__
        return await self._execution.receive(text("a signal's name", name), is_whole_task)

    def receive_all(self, name: str) -> list[Any]:
        """Take the signals of this name that have arrived, without waiting, and return their
        values. More may be on their way: `continue_as_new` passes those on."""
        return self._execution.receive_all(text("a signal's name", name))

    def continue_as_new(self, /, *args: Any, **kwargs: Any) -> NoReturn:
        """End the method as if it had returned, and call it again with these arguments and an empty
        journal. The run keeps its id, its output and its unread signals, and occupies its actor
        throughout. Its unfinished steps are cancelled. Of the runs that it has started, it keeps
        those from expiring whose handles are in these arguments, or in the actor's attributes
        outside of its collections.

        The earlier output does not count towards the run's limit of 256 MiB any more. It stays
        while it fits, and then its oldest part is dropped.

        It raises an exception that `except Exception` does not catch, so `finally` blocks run. If
        more than 8 MiB of signals are unread then, the run fails with `TooLarge`. Raises
        `InvalidArguments`, `TooLarge`, `NoContext` after `delete`.

        A signal that the method has received is not passed on. So if a background task moves
        signals into a queue, pass the rest of that queue as an argument. The host warns if
        `asyncio.wait` has returned a signal among other tasks, and the method has overlooked it.

        A cancellation is raised where the method next waits. If the method continues 100 times
        without waiting, the run ends as cancelled."""
        self._execution.check_loop()
        self._execution.check_cancellation()
        if self._deletes_actor:
            raise NoContext("a run that deletes its actor cannot continue as new")
        method = self._invocation.method
        self._check_arguments(method, args, kwargs)
        client = self._group.island._client  # noqa: SLF001 - of this package
        children: set[str] = set()
        with noting_runs(children):
            arguments = pack_arguments(client, method, args, kwargs, may_be_large=True)
        check_size(f"the arguments of {method}", len(arguments))
        raise ContinueAsNew(arguments, children)

    def _check_arguments(self, method: str, args: Any, kwargs: Any) -> None:
        try:
            signature_of(self._group.functions[method]).bind(None, *args, **kwargs)
        except TypeError as error:
            raise InvalidArguments(f"continue_as_new for {method}: {error}") from None

    def emit(self, value: Any) -> None:
        """Add a copy of a value to the run's output, which `Run.follow` reads. Raises
        `InvalidArguments`, `TooLarge`."""
        self._execution.send(EMITTED, self._group.pack_arguments("emit", (value,)))

    def patched(self, name: str) -> bool:
        """False in a run that had passed this line before the line was added, and else True. The
        answer for a name never changes within a run.

        If you deploy this later than the change itself, it is also False in the runs that have
        taken the new path in between. These runs then pause, and their error names the patch. They
        lose nothing, and continue when you send them down the new path yourself, as in `if
        context().patched("check first") or context().key in {"order 17", "order 18"}`."""
        return self._execution.patched(text("a patch's name", name))

    def _add_message(self, message: Message) -> None:
        """For handles. A full store does not refuse it, since a replay could not repeat that."""
        self._check_message(message)
        target, method, arguments = unwrapped(message.operation)
        if method == wire_name(Store.deliver):
            _, method, *_ = arguments
        elif is_start(message.operation):  # journals and histories have one name for a start
            method = wire_name(Store.start_run)
        outgoing = Outgoing(message.operation, message.delay_ms, message.size)
        execution = self._execution
        seen = Seen()
        digest = digest_of(message.call, execution.version, seen)
        recipient = f"{target}.{unqualified(method)}:{digest}"
        execution.send(recipient, outgoing)
        if seen.by_type and message.call and execution.reads_contents:
            execution.arguments.add_message(recipient, message.call)

    def _id_for(self, call: Call) -> str:
        """See `ActorContext._id_for`."""
        return self._new_id(digest_of(call, self._execution.version))

    def _id_for_run(self, call: Call, group: str) -> str:
        """See `CallingContext._id_for_run`. It skips the ids that a retry has given up."""
        id = self._id_for(call)
        execution = self._execution
        while execution.undone_starts:
            digest = digest_of(with_run_id(call, id), execution.version)
            if f"{group}.start_run:{digest}" not in execution.undone_starts:
                break
            id = blake2b(id.encode(), digest_size=16).hexdigest()
        execution.note_start(id)
        return id


class StepContext(_ContextOfRun):
    """The context of a step. Its `call_id` is the same in all attempts, and after a crash. It has
    no timers, and its messages leave at once."""

    __slots__ = (
        *("_attempt", "_checkpoint", "_is_rewound", "_loop", "_outputs"),
        *("_pid", "_queries", "_report", "_saving", "_unsent", "_writes"),
    )

    _group: StepGroup

    def __init__(
        self,
        group: StepGroup,
        invocation: Invocation,
        run_id: str,
        attempt: Attempt,
        report: Callable[[Attempt, Entry], None],
    ) -> None:
        super().__init__(group, invocation)
        self._attempt = attempt
        self._report = report
        self._checkpoint: bytes | None = None  # None until it is read or saved
        self._outputs: int | None = 0  # those that count; None after a checkpoint that lacks it
        self._is_rewound = False  # it goes on from a checkpoint, and has emitted nothing since
        self._saving = threading.Lock()
        self._pid = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None  # that of a coroutine step
        self._unsent: WaitingOutput | None = None  # both are made at their first use
        self._writes: WaitingWrites | None = None
        self._queries: set[Response[Any]] = set()  # those among its unanswered calls
        self._holds = attempt.step.holds
        self._why_closed = "a step is not part of a turn. Do that in the workflow's method"
        self.run_id = run_id
        """The id of the step's run."""

    if TYPE_CHECKING:  # these raise `NoContext`, so a type checker should reject their calls
        after: None  # type: ignore[assignment]
        at: None  # type: ignore[assignment]
        cron: None  # type: ignore[assignment]
        every: None  # type: ignore[assignment]
        cancel: None  # type: ignore[assignment]
        delete: None  # type: ignore[assignment]
    else:  # or a type checker would allow every name

        def __getattr__(self, name: str) -> Any:
            raise AttributeError(
                f"the context of a step has no {name!r}: use that of its workflow's method"
            )

    @property
    def is_cancelled(self) -> bool:
        """Whether its outcome is no longer wanted. A thread cannot be stopped, but it can ask.
        Once it was told so, it counts as cancelled, whatever it returns."""
        if self._attempt.is_over:
            self._attempt.has_noticed = True
        return self._attempt.has_noticed

    @property
    def drain_deadline(self) -> datetime | None:
        """The time in UTC at which the node of a detached step is removed, if Ray drains that node.
        It is `datetime.max` for a drain without a deadline, and None if there is no drain or the
        step is not detached. The process learns of a drain within about a second.

        Save a checkpoint when you see this. If that has changed and another node has room, the
        process ends in the call of `checkpoint`. Otherwise it ends at the deadline. Either way no
        `finally` block runs, and the step continues elsewhere without using up an attempt."""
        drain_ms = self._attempt.drain_ms
        if drain_ms is None:
            return None
        return datetime.max.replace(tzinfo=UTC) if drain_ms == inf else time_of(int(drain_ms))

    def emit(self, value: Any) -> None:
        """Add a copy of a value to the run's output. If the step runs again, followers are told
        that this is void, unless a checkpoint has followed it. Raises `TurnCancelled` if the step
        `is_cancelled`; `InvalidArguments`, `TooLarge`, `ProcessForked`.

        On a full island, it waits for room. A coroutine must not block, so it goes on, and its
        values and its outcome wait in its process."""
        self._check_process()
        self._check_wanted()
        payload = self._group.pack_arguments("emit", (value,))
        self._bytes += ITEM_BYTES + len(payload)
        if self._bytes > MAX_RUN_BYTES:
            raise TooLarge(f"a run can emit {MAX_RUN_BYTES >> 20} MiB")
        if self._is_rewound:
            with self._lock:  # the output of another thread must not overtake this one
                if self._is_rewound:
                    client = self._group.island._client  # noqa: SLF001 - of this package
                    payload = pack_arguments(client, "emit", (value,), {KEEP: self._outputs})
                self._add_output(payload)
                self._is_rewound = False
        else:
            self._add_output(payload)
        if self._outputs is not None:
            self._outputs += 1
        if self._unsent is not None:
            is_kept = self._unsent.pass_on(self._loop)
            if not is_kept:
                self._attempt.has_noticed = True
                raise self._cancellation()

    def _add_output(self, payload: bytes) -> None:
        if self._unsent is None and OVER_QUOTA not in self._group.full():
            self._report(self._attempt, Entry(OUTPUT, payload=payload))
            return
        with _first_use:
            if self._unsent is None:
                room = _Room(self._group, self._attempt, self._report)
                self._unsent = WaitingOutput(room.add_output, room.is_full, room.is_over)
        self._unsent.add(payload)

    def _waiting_writes(self) -> WaitingWrites:
        """For clients: the step's unanswered writes."""
        with _first_use:
            if self._writes is None:
                room = _Room(self._group, self._attempt, self._report)
                self._writes = WaitingWrites(room.is_full, room.gives_up)
        return self._writes

    def _waits_for_room(self) -> bool:
        """Whether its outcome must wait, or some of its output or of its writes would be lost."""
        if self._writes is not None and self._writes.may_be_waiting:
            return not _Room(self._group, self._attempt, self._report).gives_up()
        return self._unsent is not None and self._unsent.is_waiting()

    @property
    def last_checkpoint(self) -> Any:
        """A copy of the value of the step's last `checkpoint`, in this attempt or an earlier one;
        None if there is none. Raises `TurnCancelled` if the step is cancelled, and its checkpoint
        may have been dropped; `DoNotRetry` if the present code cannot load it.

        Reading it tells the idempotency keys where the step goes on. Its further calls count as
        following that checkpoint, even if they equal calls before it. So make a call that each
        attempt repeats before you read this, or only if it is None. Likewise, the step's next
        output replaces all that it has emitted since that checkpoint: see `RunOutput.keep`."""
        attempt = self._attempt
        is_first_read = self._checkpoint is None
        if self._checkpoint is None:
            has_none = attempt.number == 1 or self._group.level() < Feature.LONG_STEPS
            self._checkpoint = b"" if has_none else self._read_checkpoint()
        if not self._checkpoint:
            return None
        payload, generation, calls, outputs = _Checkpoint(*pickle.loads(self._checkpoint)[:4])
        self._count_calls(calls or {})
        if is_first_read:
            with self._lock:
                self._outputs = outputs
                self._is_rewound = outputs is not None
        try:
            return self._group.code.load_value(payload, generation)
        except Exception as error:
            raise DoNotRetry(
                f"the checkpoint of the step {attempt.method} cannot be loaded: "
                f"{format_error(error)}. Deploy code that has its classes, and retry the run"
            ) from error

    def checkpoint(self, value: Any) -> None:
        """Save how far the step is, for the `last_checkpoint` of its later attempts. The value
        replaces the former one, and can have 1 MiB when pickled. When this returns, the value and
        the step's earlier output are durable.

        It blocks for one commit, and through an outage. In a coroutine step that is not detached,
        call it with `asyncio.to_thread`. A checkpoint stays until the step has completed, so a
        retry of a failed run goes on from it.

        New code can add a field with a default to the class of a checkpoint, or of a step's result.
        Keep the class itself for as long as an open run may use it.

        Raises `TurnCancelled` if the step `is_cancelled`; `InvalidArguments`, `TooLarge`,
        `UpgradeNeeded`, `ProcessForked`."""
        self._check_process()
        packed = self._pack_checkpoint(value)
        if threading.current_thread() is not threading.main_thread():
            self._save(packed)
            return
        # A signal handler can interrupt this thread, and save too. So it must hold no lock, not
        # even those with which `threading` and executors start a thread.
        outcome: Future[None] = Future()

        def save() -> None:
            try:
                self._save(packed)
            except BaseException as error:  # noqa: BLE001 - the caller gets it
                outcome.set_exception(error)
            else:
                outcome.set_result(None)

        start_new_thread(save, ())
        outcome.result()

    def _check_process(self) -> None:
        if os.getpid() != self._pid:
            raise ProcessForked(
                "a forked process cannot emit or save checkpoints: pass the values to the step's "
                "own process"
            )

    def _save(self, packed: bytes) -> None:
        is_saved = threading.Event()
        with self._saving:
            if self._unsent is not None:
                self._unsent.wait()
            self._check_wanted()
            self._attempt.on_saved = is_saved.set
            self._report(self._attempt, Entry(CHECKPOINT, payload=packed))
            while not is_saved.wait(_CHECK_INTERVAL_S):
                self._check_wanted()
            self._checkpoint = packed

    def _pack_checkpoint(self, value: Any) -> bytes:
        if self._group.level() < Feature.LONG_STEPS:
            raise UpgradeNeeded("a checkpoint needs a newer paxos_ray: renew the island")
        code = self._group.code
        try:
            payload = code.pack_value(value)
        except Exception as error:
            why = f"the checkpoint cannot be pickled: {format_error(error)}"
            raise InvalidArguments(why) from error
        if len(payload) > MAX_CHECKPOINT_BYTES:
            raise TooLarge(
                f"the checkpoint has {len(payload):,} bytes, and the limit is "
                f"{MAX_CHECKPOINT_BYTES:,}. Save the data in a file or a large_map, and its "
                "name as the checkpoint"
            )
        with self._lock:
            calls = dict(self._ids)
        if len(calls) > MAX_CHECKPOINT_CALLS:
            raise TooLarge(
                f"a checkpoint can follow {MAX_CHECKPOINT_CALLS:,} different calls that get "
                "idempotency keys or start runs: use several steps"
            )
        packed = pickle.dumps((payload, code.generation, calls, self._outputs), 5)
        if not self._attempt.is_detached:
            return packed
        try:
            with AtHome(self._group.island._client):  # noqa: SLF001 - of this package
                digest = content_digest("", ([], {}), (value,), {})
        except Exception:  # noqa: BLE001 - it can be pickled, but not be compared
            digest = blake2b(payload).digest()
        return with_digest(packed, digest)

    def _count_calls(self, calls: dict[str, int]) -> None:
        """Equal calls are told apart by their number, so those before a checkpoint must count."""
        with self._lock:
            for subject, count in calls.items():
                self._ids[subject] = max(count, self._ids.get(subject, 0))

    def _read_checkpoint(self) -> bytes:
        attempt = self._attempt
        step = self._invocation.actor_key, self.run_id, attempt.step.tag
        packed = self._ask(Store.last_checkpoint, *step)
        if not packed:  # a stopped attempt must not start over
            if attempt.is_detached:  # its process learns of that only now and then
                view = AttemptView.parse(self._ask(Store.attempt, (*step, attempt.number)))
                if view is None or view.record.stop_ms:
                    attempt.has_noticed = True
            self._check_wanted()
        return packed

    @property
    def _ask(self) -> StoreReader:
        client = self._group.island._client  # noqa: SLF001 - of this package
        return StoreReader(self._group.name, partial(call_store, client, limit_s=None))

    @property
    def _is_cleanup(self) -> bool:
        step = self._attempt.step
        return step.is_cleanup or step.options.undo

    def _check_wanted(self) -> None:
        if self.is_cancelled:
            raise self._cancellation()

    def _cancellation(self) -> TurnCancelled:
        return TurnCancelled(f"the step {self._attempt.method} has ended or was cancelled")

    def _keeps_waiting(self) -> bool:
        """For responses: whether to wait through an outage. A stopped attempt does so for its
        grace, to have a late outcome."""
        return not (self._attempt.is_abandoned and self.is_cancelled)

    def _may_repeat(self) -> bool:
        """For clients: whether to repeat a call whose session has ended. After the attempt's end,
        the call's key may have been freed."""
        if self.is_cancelled:
            return False
        self._attempt.step.is_new = False  # its keys must stay, since the first copy may be late
        return True

    def _key_for_call(self, call: Call) -> IdempotencyKey | None:
        """For handles: the idempotency key of the step's next call that is like this one. Raises
        `TooLarge`."""
        if not self._attempt.step.options.idempotency_keys:
            return None
        if len(self._attempt.keys) >= MAX_KEYS:
            raise TooLarge(
                f"a step can make {MAX_KEYS:,} calls that get idempotency keys: use several steps, "
                "or step.options(idempotency_keys=False)"
            )
        holder = self._holder_on(self._group.island.name)
        holder += holder and self._attempt.step.tag
        return IdempotencyKey(
            with_holder(self._id_for(call), holder), _KEY_TTL_MS, self._attempt.keys
        )

    def _failed_children_on(self, island: str) -> FailedChildren | None:
        """For a wait that has found a failed run on an island; None if it must not retry that."""
        parent = self._parent_on(island)
        attempt = self._attempt
        if parent is None or attempt.is_over:
            return None
        if self._group.level() < Feature.RETRIED_CHILDREN:
            return None
        with self._lock:
            if attempt.failed_children is None:
                ids = self._ids
                # Only a cancellation gives up the earlier children. An undo may retry them.
                parent = parent._replace(is_cleanup=attempt.step.is_cleanup)
                attempt.failed_children = FailedChildren(parent, lambda: sum(ids.copy().values()))
        children: FailedChildren = attempt.failed_children
        return children

    def _step_holder_on(self, island: str) -> str:
        """See `CallingContext._step_holder_on`."""
        holder = self._holder_on(island)
        return holder and holder + self._attempt.step.tag

    def _id_for(self, call: Call) -> str:
        """See `ActorContext._id_for`. A function may make other calls when it runs again, so all of
        their arguments count. Raises `TurnCancelled`."""
        if self._attempt.is_replaced:  # it might undo calls that the next attempt takes as made
            self._attempt.has_noticed = True
            raise TurnCancelled(f"another attempt at {self._attempt.method} has replaced this one")
        if self._attempt.step.target.is_repeatable:  # the step is this one call
            return self._new_id("")
        method, args, kwargs = call
        version, _ = parse_seed(self._attempt.step.seed)
        digest_call = content_digest if version >= Version.CONTENTS else call_digest
        try:
            with AtHome(self._group.island._client):  # noqa: SLF001 - of this package
                digest = digest_call(digest_of(method), ([], {}), args, kwargs)
                return self._new_id(digest.hex())
        except Exception as error:
            raise InvalidArguments(
                f"the arguments of a step's call cannot be compared: {format_error(error)}. Pass "
                "simpler values, or use step.options(idempotency_keys=False)"
            ) from error

    def _note_call(
        self, island: str, target: ActorName | None, response: Response[Any]
    ) -> Origin | None:
        """See `ActorContext._note_call`. Raises `CircularCall`."""
        if self._is_of(island, target):
            raise CircularCall(
                f"the step {self._attempt.method} calls its own actor, which waits for the run. "
                "Use `self` in the workflow, or send a message"
            )
        origin = super()._note_call(island, target, response)
        if origin is None:
            return None
        origin = origin._replace(turn_id=self.run_id)  # its actor's other calls wait for the run
        return origin.cleaning_up() if self._is_cleanup and self._parent_on(island) else origin

    @property
    def _is_repeat(self) -> bool:
        """Whether an earlier attempt may have made calls, which should not be applied again."""
        step = self._attempt.step
        return self._attempt.number > 1 and not step.is_new and step.options.idempotency_keys

    def _task_origin(self, island: str) -> TaskOrigin | None:
        """For a Ray task that gets a handle of this island; None if there is nothing to check."""
        is_task = self._attempt.step.target.is_remote and island == self._group.island.name
        if self._group.level() < Feature.TASK_ORIGINS or not (is_task or self._is_repeat):
            return None
        actor = (self._group.name, self._invocation.actor_key) if is_task else None
        return TaskOrigin(self._attempt.method, actor, self._is_repeat)

    def _note_callee(self, island: str, callee: Callee, call: Response[Any] | None = None) -> None:
        """If the attempt is given up, an undo has to wait for this run, or for this call."""
        callees = self._attempt.callees
        if island == self._group.island.name:
            callees[callee if call is None else call] = callee
            if call is not None:
                call.when_done(partial(callees.pop, call, None))
            if self._attempt.on_callee is not None:
                self._attempt.on_callee(callee)
        self._attempt.has_had_callees = True

    def _note_ended(self, callee: Callee) -> None:
        """A run that the attempt has waited for has completed."""
        self._attempt.callees.pop(callee, None)

    def _note_query(self, response: Response[Any]) -> None:
        """Before `_note_call`: the call is a query, which never waits for a run."""
        self._queries.add(response)
        response.when_done(partial(self._queries.discard, response))

    def _awaited_runs(self) -> list[ActorName]:
        """As `_awaited_actors`, but only those whose runs have to go on. For any thread."""
        calls = self._calls.copy().items()
        changes = (each for each in calls if each[0] not in self._queries)
        called = [target for response, target in changes if target and not response.done()]
        return [*called, *self._waits.copy().values()]


keep_names(__name__)
