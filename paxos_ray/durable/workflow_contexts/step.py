"""The context for a step, including its output and checkpoints.

Both are *reported* as entries and committed in order, by the step's host or, for a detached step,
by its own process. `emit` does not wait for the commit, but `checkpoint` does, so all earlier
output is durable once `checkpoint` returns.

When a step runs again, followers are normally told to discard its earlier output. An attempt that
resumes from a checkpoint will not emit that part again, so its first output says how many of the
earlier values to *keep*.

On a full island, output and writes are buffered in the process instead of failing the step, and the
outcome waits for both (rule "steps wait for room").
"""

import asyncio
import os
import threading
import time
from _thread import start_new_thread
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from datetime import UTC, datetime
from functools import partial
from math import ceil, inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.waiting_writes import CHECK_INTERVAL_S, WaitingWrites
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.context import ActorGroup
from paxos_ray.durable.data.invocation import DetachedInvocation
from paxos_ray.durable.data.values import pack_arguments
from paxos_ray.durable.inspection import time_of
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.workflow_contexts.call_targets import FreeNumber
from paxos_ray.durable.workflow_contexts.checkpoints import Checkpoint, pickle_value, value_digest
from paxos_ray.durable.workflow_contexts.step_calls import StepCalls
from paxos_ray.durable.workflows.journal import (
    CHECKPOINT,
    KEEP,
    OUTPUT,
    Entry,
)
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.calls import Store, StoreReader
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.machines.actors.schema.run_rows import MAX_RUN_BYTES
from paxos_ray.machines.actors.schema.step_rows import AttemptName, AttemptView, with_digest
from paxos_ray.machines.errors import (
    DoNotRetry,
    TooLarge,
    TurnCancelled,
    format_error,
)
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from paxos_ray.machines.values.checks import Duration, seconds
from paxos_ray.released_names import keep_names
from paxos_ray.system.fork_safety import module_lock
from paxos_ray.wire.errors import ProcessForked

_MAX_PAUSE_S: Final = 1e9

_first_use = module_lock(globals(), "_first_use", threading.RLock)
"""Guards the lazily created parts of contexts."""


class StepGroup(ActorGroup, Protocol):
    """What a step's context needs from its host or process."""

    code: ActorClass


class _Backpressure(NamedTuple):
    """Callbacks for an attempt's buffered output and writes.

    The context owns both buffers, so passing its own methods would create a reference cycle that
    keeps the step's large values in memory.
    """

    group: StepGroup
    attempt: Attempt
    report: Callable[[Attempt, Entry], None]

    def is_full(self) -> bool:
        return OVER_QUOTA in self.group.full()

    def is_over(self) -> bool:
        return self.attempt.is_over or self.group.island._client.closed  # noqa: SLF001

    def gives_up(self) -> bool:
        """Return whether the attempt should stop waiting for space because `is_over` is true.

        Its writes are then lost, so it counts as cancelled regardless of what it returns.
        """
        if self.is_over():
            self.attempt.has_noticed = True
        return self.attempt.has_noticed


class WaitingOutput:
    """Buffers output while the island is full, and reports it in order. Thread-safe."""

    def __init__(self, room: _Backpressure) -> None:
        self._room = room
        self._lock = threading.RLock()  # a signal handler may emit
        self.payloads: deque[bytes] = deque()  # call `pass_on` after adding one
        self._is_watched = False

    def pass_on(self, loop: asyncio.AbstractEventLoop | None) -> bool:
        """Report the buffered values, like `wait`.

        The steps' event loop must not block. When called from `loop`, this returns True immediately
        and the values are reported later.
        """
        if loop is None or not in_event_loop() or asyncio.get_running_loop() is not loop:
            return self.wait()
        if not self._is_watched:
            self._watch(loop)
        return True

    def wait(self) -> bool:
        """Block until all values are reported. Returns False if the attempt ends first."""
        while not self.flush():
            if self._room.is_over():
                return False
            time.sleep(CHECK_INTERVAL_S)
        return True

    def is_waiting(self) -> bool:
        """Flush, and return whether any values remain that are still needed."""
        return not (self.flush() or self._room.is_over())

    def flush(self) -> bool:
        """Report values unless the island is full. Returns whether the buffer is empty."""
        with self._lock:
            room = self._room
            while self.payloads and not room.is_full():
                room.report(room.attempt, Entry(OUTPUT, payload=self.payloads.popleft()))
            return not self.payloads

    def _watch(self, loop: asyncio.AbstractEventLoop) -> None:
        self._is_watched = self.is_waiting()
        if self._is_watched:
            loop.call_later(CHECK_INTERVAL_S, self._watch, loop)


class StepContext(StepCalls):
    """The context that `paxos_ray.context()` returns inside a step.

    Its `call_id` stays the same across attempts and crashes. A step cannot use timers, and its
    messages are sent immediately.

    Example:
        ```python
        def convert(pages):
            context = paxos_ray.context()
            for page in range(context.last_checkpoint or 0, pages):
                context.emit(f"page {page}")
                context.checkpoint(page + 1)
            return pages

        class Document:
            @paxos_ray.workflow
            async def publish(self):
                return await paxos_ray.step(convert, 3)

        documents = island.actors("documents", Document)
        print(documents["report"].publish.start().result())  # 3
        ```
    """

    __slots__ = (
        *("_checkpoint", "_loop", "_must_send_keep", "_outputs"),
        *("_pid", "_report", "_saving", "_unsent", "_writes"),
    )

    _group: StepGroup

    def __init__(
        self,
        group: StepGroup,
        invocation: DetachedInvocation,
        run_id: str,
        attempt: Attempt,
        report: Callable[[Attempt, Entry], None],
    ) -> None:
        super().__init__(group, invocation, attempt)
        self._report = report
        self._pid = os.getpid()
        self._checkpoint: bytes | None = None
        """The last checkpoint, packed. Empty if there is none, and None until that is known."""
        self._saving = threading.Lock()  # one checkpoint at a time
        self._outputs: int | None = 0
        """The number of valid values that the step has emitted, for its next checkpoint.

        None after resuming from an earlier release's checkpoint, which does not record this number.
        """
        self._must_send_keep = False
        """Whether the attempt resumed from a checkpoint and has emitted nothing since."""
        self._loop: asyncio.AbstractEventLoop | None = None
        """The event loop of a coroutine step, which must not block. `StepRunner` sets it."""
        self._unsent: WaitingOutput | None = None  # created when the island is first found full
        self._writes: WaitingWrites | None = None  # created on the first write
        self._why_closed = "a step is not part of a turn. Do that in the workflow's method"
        self.run_id = run_id
        """The ID of the step's run."""

    if TYPE_CHECKING:  # these raise `NoContext`, so a type checker should reject their calls
        after: None  # type: ignore[assignment]
        at: None  # type: ignore[assignment]
        cron: None  # type: ignore[assignment]
        every: None  # type: ignore[assignment]
        cancel: None  # type: ignore[assignment]
        delete: None  # type: ignore[assignment]
    else:  # hidden from type checkers, which would otherwise allow every name

        def __getattr__(self, name: str) -> Any:
            raise AttributeError(
                f"the context of a step has no {name!r}: use the workflow method's context instead"
            )

    @property
    def drain_deadline(self) -> datetime | None:
        """The UTC time at which Ray will remove a detached step's draining node.

        The value is `datetime.max` for a drain without a deadline, and None if the node is not
        being drained or the step is not detached. The process learns about a drain within about a
        second.

        Save a checkpoint when this is set. If the checkpoint has changed and another node has
        capacity, the process exits inside the call to `checkpoint`. Otherwise it exits at the
        deadline. Either way, `finally` blocks do not run, and the step continues elsewhere without
        using up an attempt.

        The step requests a node from the autoscaler only after its process exits. A drain without a
        deadline does not stop a step that saves no checkpoints or that fits on no other node. The
        run's history lists a drained attempt as `lost`, but it does not count as a process death.
        """
        drain_ms = self._attempt.drain_ms
        if drain_ms is None:
            return None
        return datetime.max.replace(tzinfo=UTC) if drain_ms == inf else time_of(int(drain_ms))

    def retry_after(self, pause_s: Duration) -> None:
        """Set the delay before the next attempt, in case this attempt raises an exception.

        Use this to honor a server's `Retry-After` header. It overrides the `pause_s` and
        `max_pause_s` options for this one delay, which survives a crash. `attempts` and `retry_on`
        still decide whether the step is retried. The call has no effect if the attempt times out or
        is lost with its process.

        Args:
            pause_s: The delay, in seconds or as a `timedelta`.

        Raises:
            InvalidArgument: `pause_s` is not a valid duration.
        """
        self._attempt.retry_after_ms = ceil(1000 * min(seconds("the pause", pause_s), _MAX_PAUSE_S))

    def emit(self, value: Any) -> None:
        """Append a value to the run's output.

        If the step runs again, followers are told to discard the value, unless a checkpoint was
        saved after it.

        On a full island, this call blocks until there is space. A coroutine must not block, so it
        continues instead, and its values and outcome are buffered in its process.

        Args:
            value: The value to emit. The output stores a copy.

        Raises:
            TurnCancelled: The step was cancelled. See `is_cancelled`.
            InvalidArguments: The value cannot be pickled.
            TooLarge: The value is too large, or the attempt's output exceeds the run's 256 MiB
                limit.
            ProcessForked: The caller is a forked process.
        """
        self._check_process()
        self._check_wanted()
        payload = self._group.pack_arguments("emit", (value,))
        self._bytes += ITEM_BYTES + len(payload)
        if self._bytes > MAX_RUN_BYTES:
            raise TooLarge(f"a run can emit at most {MAX_RUN_BYTES >> 20} MiB")
        if self._must_send_keep:
            with self._lock:  # another thread's output must not overtake this value
                if self._must_send_keep:
                    client = self._group.island._client  # noqa: SLF001 - same package
                    payload = pack_arguments(client, "emit", (value,), {KEEP: self._outputs})
                self._add_output(payload)
                self._must_send_keep = False
        else:
            self._add_output(payload)
        if self._outputs is not None:
            self._outputs += 1
        if self._unsent is not None:
            is_kept = self._unsent.pass_on(self._loop)
            if not is_kept:  # the attempt was stopped while its output was waiting for space
                self._attempt.has_noticed = True
                raise self._cancellation()

    def _add_output(self, payload: bytes) -> None:
        """Report or queue a value. Once one has been queued, all later ones are, to keep order."""
        if self._unsent is None and OVER_QUOTA not in self._group.full():
            self._report(self._attempt, Entry(OUTPUT, payload=payload))
            return
        with _first_use:
            if self._unsent is None:
                room = _Backpressure(self._group, self._attempt, self._report)
                self._unsent = WaitingOutput(room)
        self._unsent.payloads.append(payload)

    def _waiting_writes(self) -> WaitingWrites:
        with _first_use:
            if self._writes is None:
                room = _Backpressure(self._group, self._attempt, self._report)
                self._writes = WaitingWrites(room.is_full, room.gives_up)
        return self._writes

    def _waits_for_room(self) -> bool:
        """Return whether the outcome must wait so that buffered output or writes are not lost."""
        if self._writes is not None and self._writes.may_be_waiting:
            return not _Backpressure(self._group, self._attempt, self._report).gives_up()
        return self._unsent is not None and self._unsent.is_waiting()

    @property
    def last_checkpoint(self) -> Any:
        """A copy of the last value that the step passed to `checkpoint`, or None.

        The value may come from this attempt or an earlier one.

        Raises:
            TurnCancelled: The step was cancelled, and its checkpoint may have been dropped.
            DoNotRetry: The current code cannot load the checkpoint.

        #### Effect on idempotency keys and output

        Reading this property marks the point where the step resumes. For idempotency keys, later
        calls count as coming after the checkpoint, even if they equal calls made before it. If
        every attempt repeats a call, make that call before you read this property, or only when it
        is None. Similarly, the step's next output replaces everything it has emitted since the
        checkpoint. See `RunOutput.keep`.
        """
        attempt = self._attempt
        is_first_read = self._checkpoint is None
        if self._checkpoint is None:
            self._checkpoint = b"" if attempt.number == 1 else self._read_checkpoint()
        if not self._checkpoint:
            return None
        checkpoint = Checkpoint.unpack(self._checkpoint)
        with self._lock:  # the call counts distinguish otherwise equal calls
            for subject, count in (checkpoint.calls or {}).items():
                self._ids[subject] = max(count, self._ids.get(subject, 0))
        if is_first_read:
            if self._clears is not None:
                self._clears.at_checkpoint(checkpoint.rounds or {})
            self._key_limit().resume(checkpoint.overflows)
            with self._lock:
                self._numbers.resume(map(FreeNumber._make, checkpoint.free_numbers))
                self._outputs = checkpoint.outputs
                self._must_send_keep = checkpoint.outputs is not None
        try:
            return self._group.code.load_value(checkpoint.payload, checkpoint.generation)
        except Exception as error:
            raise DoNotRetry(
                f"the checkpoint of the step {attempt.method} cannot be loaded: "
                f"{format_error(error)}. Deploy code that has its classes, and retry the run"
            ) from error

    def checkpoint(self, value: Any) -> None:
        """Save the step's progress, which later attempts read from `last_checkpoint`.

        When this returns, the value and the step's earlier output are durable. The checkpoint is
        kept until the step completes, so retrying a failed run resumes from it.

        The call blocks for one commit, and waits out any outage. In a coroutine step that is not
        detached, call it through `asyncio.to_thread`.

        Args:
            value: The progress to save, at most 1 MiB when pickled. Replaces the previous value.

        Raises:
            TurnCancelled: The step was cancelled. See `is_cancelled`.
            InvalidArguments: The value cannot be pickled.
            TooLarge: The value is too large, or the step has made more than 30,000 distinct calls
                that use automatic idempotency keys or run IDs.
            ProcessForked: The caller is a forked process.

        #### Deploying new code

        New code can add a field with a default to the class of a checkpoint or step result. Keep
        the class itself for as long as an open run may use it.
        """
        self._check_process()
        packed = self._pack_checkpoint(value)
        if threading.current_thread() is threading.main_thread():
            # A signal handler can interrupt this thread and save a checkpoint too. If the thread
            # held a lock at that point, the handler would deadlock.
            _call_in_new_thread(partial(self._save, packed))
        else:
            self._save(packed)

    def _save(self, packed: bytes) -> None:
        """Report a checkpoint after all earlier output and wait for it to be committed."""
        is_saved = threading.Event()
        with self._saving:
            if self._unsent is not None:
                self._unsent.wait()
            self._check_wanted()
            self._attempt.on_saved = is_saved.set
            self._report(self._attempt, Entry(CHECKPOINT, payload=packed))
            while not is_saved.wait(CHECK_INTERVAL_S):
                self._check_wanted()
            self._checkpoint = packed

    def _pack_checkpoint(self, value: Any) -> bytes:
        code = self._group.code
        payload = pickle_value(code, value)
        with self._lock:
            calls = dict(self._ids)
            free = self._numbers.free()
            self._numbers.resume(free)
            if self._deleted is not None:
                self._deleted.at_checkpoint()
        packed = Checkpoint(
            payload,
            code.generation,
            calls,
            self._outputs,
            tuple((digest, number, tries) for digest, number, tries in free),
            None if self._clears is None else self._clears.at_checkpoint({}),
            0 if self._limit is None else self._limit.at_checkpoint(),
        ).pack()
        if not self._attempt.is_detached:
            return packed
        return with_digest(packed, value_digest(code, value, payload))

    def _read_checkpoint(self) -> bytes:
        """Read the step's stored checkpoint (empty if none), or raise `TurnCancelled`."""
        attempt = self._attempt
        client = self._group.island._client  # noqa: SLF001 - same package
        ask = StoreReader(self._group.name, partial(call_store, client, limit_s=None))
        step = self._invocation.actor_key, self.run_id, attempt.step.tag
        packed = ask(Store.last_checkpoint, *step)
        # The checkpoint may be missing because the step was stopped. Then it must not start over.
        if not packed:
            if attempt.is_detached:  # its process only polls for a stop periodically
                name = AttemptName(*step, attempt.number)
                view = AttemptView.parse(ask(Store.attempt, plain_row(name)))
                if view is None or view.record.stop_ms:
                    attempt.has_noticed = True
            self._check_wanted()
        return packed

    def _check_process(self) -> None:
        if os.getpid() != self._pid:
            raise ProcessForked(
                "a forked process cannot emit or save checkpoints: pass the values to the step's "
                "own process"
            )

    def _check_wanted(self) -> None:
        if self.is_cancelled:
            raise self._cancellation()

    def _cancellation(self) -> TurnCancelled:
        return TurnCancelled(f"the step {self._attempt.method} has ended or was cancelled")


def _call_in_new_thread(function: Callable[[], None]) -> None:
    """Call a function in a new thread and wait for it.

    Avoids `threading` and executors, which would take a lock to start the thread.
    """
    outcome: Future[None] = Future()

    def call() -> None:
        try:
            function()
        except BaseException as error:  # noqa: BLE001 - raised in the caller
            outcome.set_exception(error)
        else:
            outcome.set_result(None)

    start_new_thread(call, ())
    outcome.result()


keep_names(__name__)
