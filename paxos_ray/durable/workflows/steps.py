"""The steps that a run's method waits for, and the attempts at them that a host makes."""

from __future__ import annotations

import asyncio
import copyreg
import heapq
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from math import inf
from typing import Any, Final, NamedTuple, SupportsIndex
from zlib import crc32

from paxos_ray.client.tracing import active_api
from paxos_ray.durable.workflows.first_arguments import FirstArguments
from paxos_ray.durable.workflows.history import Unfinished
from paxos_ray.durable.workflows.journal import ERROR, FAILED_ATTEMPT, LATE, RESULT, Entry, Version
from paxos_ray.durable.workflows.retry_on import refusal_of
from paxos_ray.handles.idempotency import StepKeys
from paxos_ray.machines.actors.schema.holders import tag_of
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.errors import HostCrashed, format_error
from paxos_ray.machines.pickling.exceptions import pack_raised, raised_here

MAX_LOSSES: Final = 10
"""A step is given up when this many hosts in a row have died while it ran."""

_PROMPT_LOSSES: Final = 3  # from then on it waits, so that the steps beside it can finish
_FIRST_OPTIONS: Final = 6  # the number of options in release 0.9.0


class Target(NamedTuple):
    """What a step calls. If it `is_remote`, its work is done in another process. If it
    `is_repeatable`, beginning it again has no further effect. One that `blocks` needs a thread
    for all its work. `actor` is the encoded key of the durable actor that it calls, if any."""

    name: str
    is_remote: bool = False
    is_repeatable: bool = False
    blocks: bool = False
    actor: str = ""


Callees = dict[object, Callee]
"""Each has the response of its call as its key, if this host has that, and else itself."""


@dataclass(slots=True)
class DetachedCallees:
    """The callees that a run's detached attempts have given up. Its undos read them from the store,
    and wait for the `open` ones. A row that was `seen` before is not waited for again."""

    open: Callees = field(default_factory=dict)
    seen: set[tuple[Any, ...]] = field(default_factory=set)


class StepOptions(NamedTuple):
    """See `step.options`."""

    attempts: int = 1
    timeout_s: float = inf
    pause_s: float = 0.1
    max_pause_s: float = 60.0
    key: str | None = None
    idempotency_keys: bool = True
    grace_s: float = 30.0
    retry_on: Any = None
    by_reference: bool = False
    silence_s: float = inf
    detached: bool = False
    ray_options: Mapping[str, Any] | None = None
    limit: str | None = None
    label: str | None = None
    undo: bool = False
    name: str | None = None

    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[Any, ...]:
        """Deployed classes contain these options. Unless they use later options, they keep the
        fingerprints that they had in earlier releases, whose hosts can load them."""
        fields = list(self)
        defaults = StepOptions()
        while len(fields) > _FIRST_OPTIONS and fields[-1] == defaults[len(fields) - 1]:
            fields.pop()
        return copyreg.__newobj__, (StepOptions, *fields)  # type: ignore[attr-defined]


@dataclass(slots=True, eq=False)
class Step:
    """A step that has no outcome yet. It runs in a copy of the `variables` of its task. Its
    `future` gets a pair of a result and an error."""

    key: str
    call: Callable[[], Any]
    target: Target
    options: StepOptions
    variables: Context
    future: asyncio.Future[tuple[Any, BaseException | None]]
    is_new: bool  # no attempt at it has been lost, or has failed
    failures: int = 0
    first_arguments: FirstArguments | None = None
    restarts: int = 0  # these failures use up no attempt
    due_ms: int = 0  # of its next attempt
    attempt: Attempt | None = None  # the one that is under way
    begun: int = 0  # the number of its attempts in the journal
    redone: int = 0  # see `History.redone`
    notes_start: bool = False  # its next attempt waits for a note that it starts
    resuming: int = -1  # the number of the attempt that `is_resumed`: see `PermitRow`
    seed: str = ""  # of its run
    tenant: str = ""  # of its run
    holds: bool = False  # whether its run holds keys and children
    checksums: bytes = b""  # see `Entry.checksums`
    is_cleanup: bool = False  # the method asked for it after it had got a cancellation
    task: Any = None  # the `RunTask` that waits for it
    is_before_undo: bool = False  # an undo waits for it, or for one of its attempts

    @property
    def tag(self) -> str:
        """The step's part of a holder, and its name in the store: see `actors.holders`."""
        return tag_of_step(self.seed, self.key, self.redone)

    @property
    def blocks(self) -> bool:
        """See `Target`. A wait for a handle or a run also takes a thread if it has a time limit."""
        call = self.call
        if not (self.target.is_remote and isinstance(call, partial)):
            return self.target.blocks
        is_result = getattr(call.func, "__name__", "") == "result"
        has_limit = "timeout_s" in call.keywords or (is_result and bool(call.args))
        return self.target.blocks or has_limit

    @property
    def pause_ms(self) -> int:
        """The time between the step's present attempt, if that fails, and the next."""
        doublings = min(self.failures - self.restarts, 40)
        pause_s = self.options.pause_s * (1 << doublings)
        return int(1000 * min(pause_s, self.options.max_pause_s, 1e9))

    @property
    def overtaker(self) -> str:
        """The name of a step that has followed a failed `gather` without waiting for this one."""
        loop: Any = self.future.get_loop()
        is_possible = loop.has_had_orphans and not self.is_before_undo
        return loop.overtaker_of(self.task) if is_possible else ""

    def prepare_call(self) -> None:
        """Before each attempt: undo what an earlier one has done to the arguments."""
        call = self.call
        if self.options.attempts == 1 or self.target.is_remote or not isinstance(call, partial):
            return
        if self.first_arguments is None:
            self.first_arguments = FirstArguments(call)
        else:
            self.call = self.first_arguments.restore(call)

    def note_losses(self, lost: Unfinished, notes_start: bool) -> None:
        """Note the step's lost attempts. It may be what kills its hosts. Each step gets another
        delay, which sets them apart."""
        self.resuming = self.begun + 1
        if self.target.is_remote:
            return
        self.notes_start = notes_start
        if lost.deaths >= MAX_LOSSES:
            self.call = _give_up
            self.options = StepOptions()  # with one attempt, so that the error is final
        elif lost.deaths >= _PROMPT_LOSSES:
            base_ms = 500 + crc32(ascii((self.key, lost.deaths, lost.time_ms)).encode()) % 1_000
            doublings = lost.deaths - _PROMPT_LOSSES
            self.due_ms = lost.time_ms + (base_ms << doublings)


@dataclass(slots=True, eq=False)
class Attempt:
    """One attempt at a step. The host sets its `actor`, its `run_id`, and when it `began`. `task`
    and `context` belong to whoever runs it."""

    step: Step
    number: int = 0  # among those at its step; 0 if its run is gone
    actor: Any = None
    run_id: str = ""
    began: float = 0.0
    last_progress: float = 0.0  # when it has last emitted something or saved a checkpoint
    reports: int = -1  # rises each time; for a detached one, see `AttemptRecord.reports`
    observed: float = inf  # for a detached one: when its host has last read that it runs
    on_saved: Callable[[], None] | None = None  # while it waits for its checkpoint's commit
    output_bytes: int = 0  # for a detached one: what it has emitted past its host
    is_detached: bool = False
    drain_ms: float | None = None  # for a detached one on a drained node: when that is removed
    pause_ms: int = 0  # for a detached one whose process has died: the least time until the next
    retry_after_ms: int | None = None  # see `StepContext.retry_after`
    is_adopted: bool = False  # it is detached, and was begun before the replay
    is_gone: bool = False  # it is detached, and its process has ended
    follows_process: bool = False  # it runs in the host, once those of earlier attempts are gone
    is_following: bool = False  # it is waiting for those processes, or for its callees
    is_called: bool = False  # its function or its coroutine has begun
    is_over: bool = False  # its outcome has arrived, or is not wanted
    is_replaced: bool = False  # another one takes its place although it has not failed
    is_cleaned_up: bool = False  # it was stopped, and the run's next steps may undo it
    is_abandoned: bool = False  # it has outlasted its grace
    has_waited: bool = False  # for an undo: it need not wait for stopped attempts any more
    overtaker: str = ""  # it was stopped, and the step of this name has begun before its end
    has_late_thread: bool = False  # its coroutine was cancelled, but a thread of that has returned
    is_left: bool = False  # see `journal.LEFT`. A detached one goes on without this host
    is_noted: bool = False  # its result is in the journal as a late one, since its host stops
    has_noticed: bool = False  # that it was stopped
    is_ray_task: bool = False
    permit: str = ""  # the name of the one that its host has for it
    refusal: Entry | None = None  # its outcome, if it may not begin under its limit
    task: Any = None
    context: Any = None
    span: Any = None  # an `OpenSpan`, if its run is traced
    reported_waits: Any = None  # for a detached one that has waited for actors: `ReportedWaits`
    result: Any = None  # a `FreshValue`
    failed_children: Any = None  # a `FailedChildren`, once it has met a failed run
    keys: StepKeys = field(default_factory=StepKeys)
    callees: Callees = field(default_factory=dict)  # their work goes on if it is stopped
    has_had_callees: bool = False
    on_callee: Callable[[Callee], None] | None = None  # in the process of a detached one
    detached_callees: DetachedCallees | None = None  # for an undo that follows detached steps
    reads_callees: bool = False  # for such an undo: the earlier processes have ended
    awaited: Sequence[Callees] = ()  # for an undo: those of earlier attempts

    @property
    def awaited_callee(self) -> Callee | None:
        """The first for which an undo still waits. For any thread."""
        return next((each for callees in self.awaited for each in callees.copy().values()), None)

    @property
    def method(self) -> str:
        """The name of the attempt's step."""
        return self.step.target.name

    def note_saved(self) -> None:
        """The attempt's checkpoint is committed."""
        on_saved = self.on_saved
        self.on_saved = None
        if on_saved is not None:
            on_saved()


class Event(NamedTuple):
    """Something for a run's next activation: an entry without its time, and the attempt that it
    comes from."""

    entry: Entry
    attempt: Attempt


def tag_of_step(seed: str, key: str, redone: int) -> str:
    """See `Step.tag`."""
    return tag_of(f"{seed} {key} {redone}")


def fields_for_began(began: list[Attempt], version: int) -> dict[str, object]:
    """The fields of an entry that describe the attempts which begin in response to it."""
    keys = []
    checksums = []
    has_options = False
    for attempt in began:
        step = attempt.step
        keys.append(step.key)
        if step.checksums:
            checksums.append((step.key, step.checksums))
        if attempt.is_detached or step.options.label or step.options.undo:
            has_options = True
    fields: dict[str, object] = {"began": tuple(keys), "checksums": tuple(checksums)}
    if has_options:
        fields["detached"] = tuple(each.step.key for each in began if each.is_detached)
        if any(labels := tuple(each.step.options.label or "" for each in began)):
            fields["labels"] = labels
        if version >= Version.UNDOS:
            fields["undos"] = tuple(each.step.key for each in began if each.step.options.undo)
    return fields


def error_entry(step: Step, error: BaseException, text: str = "", is_final: bool = False) -> Entry:
    """The entry for an attempt that has failed. If `retry_on` still has to decide about another
    attempt, it has a payload: see `decided`."""
    text = text or format_error(error)
    error_type = type(error).__name__ if active_api() else ""
    used_attempts = step.failures - step.restarts + 1
    if is_final or used_attempts >= step.options.attempts:
        return Entry(ERROR, step.key, pack_raised(error), error=text, error_type=error_type)
    payload = b"" if step.options.retry_on is None else pack_raised(error)
    return Entry(FAILED_ATTEMPT, step.key, payload, error=text, error_type=error_type)


def decided(step: Step, entry: Entry, error: BaseException | None = None) -> Entry:
    """An `error_entry` after `retry_on` has seen its error, by default the one in its payload. This
    runs users' code, so a host leaves its own errors, such as `TimedOut`, to the activation."""
    if entry.kind != FAILED_ATTEMPT or step.options.retry_on is None:
        return entry
    if error is None and (error := raised_here(entry.payload)) is None:
        return entry
    # It is not called in a replay, so it must not draw from the run's random numbers.
    refusal = Context().run(refusal_of, step.options.retry_on, error)
    if refusal is None:
        return entry._replace(payload=b"")
    return entry._replace(kind=ERROR, error=entry.error + refusal)


def late_entry(outcome: Entry) -> Entry:
    """The note of an outcome that the method does not get."""
    if outcome.kind == RESULT:
        return outcome._replace(kind=LATE)
    return Entry(LATE, error=outcome.error, time_ms=outcome.time_ms)


def _give_up() -> None:
    raise HostCrashed(f"the step was given up: {MAX_LOSSES} hosts in a row ended while it ran")


class DueSteps:
    """The steps that wait for an attempt, by its time."""

    def __init__(self) -> None:
        self._heap: list[tuple[int, int, Step]] = []
        self._numbers = count()

    def add(self, step: Step) -> None:
        """Add a step."""
        heapq.heappush(self._heap, (step.due_ms, next(self._numbers), step))

    def first(self) -> Step | None:
        """The next due step that the method still waits for."""
        while self._heap:
            _, _, step = self._heap[0]
            if not step.future.done():
                return step
            heapq.heappop(self._heap)
        return None

    def take(self, now_ms: int) -> Iterator[Step]:
        """Remove and yield those that are due."""
        while self._heap and (step := self.first()) is not None and step.due_ms <= now_ms:
            heapq.heappop(self._heap)
            yield step
