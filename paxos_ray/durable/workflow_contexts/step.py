"""The context of a step, with its output and its checkpoints."""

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
from math import ceil, inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from paxos_ray.client.home import AtHome
from paxos_ray.client.waiting_writes import WaitingWrites
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.context import ActorGroup
from paxos_ray.durable.data.invocation import Invocation
from paxos_ray.durable.data.values import pack_arguments
from paxos_ray.durable.inspection import time_of
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.workflow_contexts.step_calls import MAX_KEYS, StepCalls
from paxos_ray.durable.workflows.journal import (
    CHECKPOINT,
    KEEP,
    OUTPUT,
    Entry,
)
from paxos_ray.durable.workflows.step_output import WaitingOutput
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.calls import Store, StoreReader
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.run_rows import MAX_RUN_BYTES
from paxos_ray.machines.actors.schema.step_rows import AttemptView, with_digest
from paxos_ray.machines.classes.call_digest import content_digest
from paxos_ray.machines.errors import (
    DoNotRetry,
    InvalidArguments,
    TooLarge,
    TurnCancelled,
    format_error,
)
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from paxos_ray.machines.values.checks import Duration, seconds
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import ProcessForked

MAX_CHECKPOINT_BYTES: Final = 1 << 20

MAX_CHECKPOINT_CALLS: Final = 2 * MAX_KEYS
"""The most different calls and starts that a checkpoint counts, over all attempts."""

_CHECK_INTERVAL_S: Final = 0.05
_MAX_PAUSE_S: Final = 1e9

_first_use = threading.RLock()


class _Checkpoint(NamedTuple):
    """A step's checkpoint, stored as a plain tuple. It counts equal `calls`, and `outputs`."""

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
        """Whether the attempt stops waiting for room: see `is_over`. Without its writes, the
        attempt counts as cancelled, whatever it returns."""
        if self.is_over():
            self.attempt.has_noticed = True
        return self.attempt.has_noticed


class StepContext(StepCalls):
    """The context of a step. Its `call_id` is the same in all attempts, and after a crash. It has
    no timers, and its messages leave at once."""

    __slots__ = (
        *("_checkpoint", "_is_rewound", "_loop", "_outputs"),
        *("_pid", "_report", "_saving", "_unsent", "_writes"),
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
        super().__init__(group, invocation, attempt)
        self._report = report
        self._checkpoint: bytes | None = None  # None until it is read or saved
        self._outputs: int | None = 0  # those that count; None after a checkpoint that lacks it
        self._is_rewound = False  # it goes on from a checkpoint, and has emitted nothing since
        self._saving = threading.Lock()
        self._pid = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None  # that of a coroutine step
        self._unsent: WaitingOutput | None = None  # both are made at their first use
        self._writes: WaitingWrites | None = None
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

    def retry_after(self, pause_s: Duration) -> None:
        """Choose the pause before the next attempt, in case this one raises an exception. Use it to
        follow a server's `Retry-After`. Raises `InvalidArgument`.

        It replaces the options `pause_s` and `max_pause_s` for this one pause, which survives a
        crash. `attempts` and `retry_on` still decide whether there is a next attempt. It has no
        effect if the attempt times out, or is lost with its process."""
        self._attempt.retry_after_ms = ceil(1000 * min(seconds("the pause", pause_s), _MAX_PAUSE_S))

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
        """Whether the step's outcome must wait, or some of its output or of its writes would be
        lost."""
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
            self._checkpoint = b"" if attempt.number == 1 else self._read_checkpoint()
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
        `ProcessForked`."""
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

    def _check_wanted(self) -> None:
        if self.is_cancelled:
            raise self._cancellation()

    def _cancellation(self) -> TurnCancelled:
        return TurnCancelled(f"the step {self._attempt.method} has ended or was cancelled")


keep_names(__name__)
