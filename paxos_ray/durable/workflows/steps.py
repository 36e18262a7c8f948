"""A host's in-memory representation of a run's steps.

A `Step` exists while the method waits for its outcome. A replay recreates it, so all its state
comes from the code and the journal. An `Attempt` is one execution of the step's function. A
cancelled attempt can outlive its step because threads cannot be interrupted.

Three layers share these objects. `Execution` creates them and decides when to try a step. The host
(`durable.host`) schedules attempts and tracks them until they end. The runtime (`durable.runtime`)
calls the function and reports back with an `Event`. A *detached* attempt runs in its own process.
That process and the host each have an `Attempt` for it, and they communicate through the store.

The functions at the end build journal entries for attempts that fail or finish late.
"""

import asyncio
import copyreg
from collections.abc import Callable, Mapping, Sequence
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from math import inf
from types import MethodType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, SupportsIndex
from zlib import crc32

from paxos_ray.client.home import IslandId
from paxos_ray.client.response import Response
from paxos_ray.client.tracing import active_api
from paxos_ray.durable.workflows.attempts.first_arguments import FirstArguments
from paxos_ray.durable.workflows.attempts.retry_on import no_retry_reason
from paxos_ray.durable.workflows.journal import ERROR, FAILED_ATTEMPT, LATE, RESULT, Entry
from paxos_ray.handles.idempotency import StepKeys
from paxos_ray.machines.actors.schema.retention_rows import tag_of
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.errors import HostCrashed, format_error
from paxos_ray.machines.user_code.exceptions import pack_raised, raised_here

if TYPE_CHECKING:
    from paxos_ray.durable.workflows.replay.history import Unfinished

MAX_LOSSES: Final = 10
"""A step fails after this many consecutive hosts die while running it."""

# After this many losses, a step waits before its next attempt. See `Step.note_losses`.
_LOSSES_BEFORE_BACKOFF: Final = 3
_LOSS_DELAY_MS: Final = 500
_LOSS_JITTER_MS: Final = 1_000

_MAX_DOUBLINGS: Final = 40  # these two keep the backoff finite, even without `max_pause_s`
_LONGEST_PAUSE_S: Final = 1e9

_FIRST_OPTIONS: Final = 6  # the number of options in release 0.9.0


class Target(NamedTuple):
    """What a step calls. See `target_of`."""

    name: str
    is_remote: bool = False
    """Whether the work runs in another process, as with a Ray task or a handle method."""
    is_repeatable: bool = False
    """Whether starting the call again has no additional effect."""
    blocks: bool = False
    """Whether the call occupies a thread for its whole duration."""
    actor: str = ""
    """The encoded key of the durable actor being called, if any."""


Callees = dict[object, Callee]
"""The runs, requests and actors that an attempt is waiting for.

Their work continues if the attempt is stopped, so an undo step must wait for them. Each key is the
call's response. A callee with no response in this host, such as after a replay, is its own key.
"""

ForeignCallees = dict[object, IslandId]
"""The islands of the callees that an undo cannot wait for, keyed by response or by island and run.

They only cause a warning, so they are not stored, and a replay forgets them.
"""


@dataclass(slots=True)
class DetachedCallees:
    """The callees of a run's detached attempts that ended without a result.

    Only the store knows these callees, so the run's undo steps read them from it and wait for those
    in `open`. Rows in `seen` are not waited for again.
    """

    open: Callees = field(default_factory=dict)
    seen: set[tuple[Any, ...]] = field(default_factory=set)


@dataclass(slots=True)
class WatchedWork:
    """The work that a run's undo steps wait for only while it is busy. See `busy_callees`."""

    callees: dict[Callee, None] = field(default_factory=dict)
    dropped: Callees = field(default_factory=dict)
    """The callees that steps with a result did not see finish. Only the run's own work counts."""
    searches_wanted: int = 0
    """Increases whenever one of the run's children may have failed or been cancelled."""
    searches_done: int = 0

    @property
    def is_empty(self) -> bool:
        """Whether an undo has nothing to check."""
        return not (self.callees or self.dropped or self.searches_wanted > self.searches_done)

    def add(self, callee: Callee) -> None:
        """Watch a run or a request."""
        self.callees[callee] = None

    def add_ended(self, callee: Callee) -> None:
        """Watch what may be left of a callee that an undo has waited for."""
        if callee.run_id:
            self.add(callee)
        else:  # the call may have started a child
            self.searches_wanted += 1

    def drop(self, callees: Callees) -> None:
        """Add callees to `dropped`. A call stays there only until it is answered."""
        self.dropped |= callees
        for wait in callees:
            if isinstance(wait, Response):
                self.searches_wanted += 1
                wait.when_done(partial(self.dropped.pop, wait, None))

    def clear(self) -> None:
        """Stop watching, because the user has released the undo."""
        self.callees.clear()
        self.dropped.clear()
        self.searches_done = self.searches_wanted


class StepOptions(NamedTuple):
    """See `StepCaller.options`. Fields are pickled by position, so add new ones at the end."""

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
        """Pickle the options, omitting newer trailing ones that have their default values.

        Deployed classes contain these objects, and a class's fingerprint must not change just
        because a release adds an option. This also lets hosts that do not know the option load the
        class.
        """
        fields = list(self)
        defaults = StepOptions()
        while len(fields) > _FIRST_OPTIONS and fields[-1] == defaults[len(fields) - 1]:
            fields.pop()
        return copyreg.__newobj__, (StepOptions, *fields)  # type: ignore[attr-defined]


class SignalWait(NamedTuple):
    """A `run` that only waits for `signals`, so an undo waits for `callee` until `due_ms`."""

    callee: Callee
    run: Callee
    signals: str
    due_ms: float

    @property
    def advice(self) -> str:
        """The text for `Attempt.advice`."""
        return (
            f" ({self.run} only waits for {self.signals}: send it, cancel that run, or start the "
            "undo with `paxos-ray runs restart-step`)"
        )


@dataclass(slots=True, eq=False)
class Step:
    """A step that has no outcome yet.

    Do not rename the fields. A detached attempt's process receives some of them by name, possibly
    from a host on a different release.
    """

    key: str
    """The step's name in the journal: its identity and occurrence number within the run."""
    call: Callable[[], Any]
    target: Target
    options: StepOptions
    variables: Context
    """The calling task's context variables. Each attempt gets a copy."""
    future: asyncio.Future[tuple[Any, BaseException | None]]
    """Resolves to the `(result, error)` pair that the method is waiting for."""
    is_new: bool
    """True if no earlier attempt failed or was lost.

    Only then does the current attempt know all of the step's idempotency keys.
    """

    # Attempts.
    attempt: Attempt | None = None
    """The attempt in progress."""
    begun: int = 0
    """The number of attempts in the journal."""
    failures: int = 0
    restarts: int = 0
    """How many `failures` came from `Run.restart_step`. These do not count toward `attempts`."""
    due_ms: int = 0
    """When the next attempt starts. 0 means immediately."""
    first_arguments: FirstArguments | None = None
    redone: int = 0
    """Nonzero if a retry rewound the run to repeat this step's work; see `History.redone`."""
    refusals: frozenset[str] = frozenset()
    """The `Entry.refusals` of the step's failed attempts. These requests get new keys."""
    resuming: int = -1
    """The number of the attempt that replaces one that was lost with its host. See `PermitRow`."""
    notes_start: bool = False
    """Whether the next attempt waits until its start is noted in the journal.

    Another host death then counts against this step only if the step was actually running.
    """

    # The step's place in the run.
    seed: str = ""
    called_ms: int = 0
    """The run's time when the method called the step. No attempt is older. 0 if unknown."""
    tenant: str = ""
    holds: bool = False
    """Whether the store retains keys and children for the run. See `Version.HOLDERS`."""
    checksums: bytes = b""
    """See `Entry.checksums`."""
    task: Any = None
    """The `RunTask` that is waiting for the step."""
    is_cleanup: bool = False
    """Whether the method called the step after being cancelled."""
    is_before_undo: bool = False
    """Whether an undo step waits for this step or one of its attempts."""
    cancels_run: bool = False
    """For an undo: whether its function is `Run.cancel`."""
    exempt: frozenset[Callee] = frozenset()
    """For an undo: the callees that it does not wait for, although later undos do."""
    overdue: Sequence[SignalWait] = ()
    """For an undo: the waits that make callees `exempt` for as long as they last."""
    has_watched: bool = False
    """For an undo: whether an attempt has found that none of the `WatchedWork` is busy."""

    @property
    def tag(self) -> str:
        """The step's name in the store, for its keys, its checkpoint and its processes."""
        return tag_of_step(self.seed, self.key, self.redone)

    def invocation_id(self, run_call_id: str) -> str:
        """Return the name from which all attempts derive their `call_id`."""
        id = f"{run_call_id} {self.key}"
        # The work of a redone step may have been undone, so it must not count as a repetition.
        return f"{id} {self.redone}" if self.redone else id

    @property
    def blocks(self) -> bool:
        """Whether the step needs a thread.

        This is true for a blocking `Target`, and for a wait on a handle or run that has a timeout,
        as in `step(child.result, 30)`.
        """
        call = self.call
        if not (self.target.is_remote and isinstance(call, partial)):
            return self.target.blocks
        name = getattr(call.func, "__name__", "")
        if name in ("ask", "ask_async") and type(call.func) is MethodType:
            return self.target.blocks  # a request awaits its own timeout
        is_result = name == "result"
        has_limit = "timeout_s" in call.keywords or (is_result and bool(call.args))
        return self.target.blocks or has_limit

    @property
    def pause_ms(self) -> int:
        """The delay before the next attempt if the current one fails."""
        doublings = min(self.failures - self.restarts, _MAX_DOUBLINGS)
        pause_s = self.options.pause_s * (1 << doublings)
        return int(1000 * min(pause_s, self.options.max_pause_s, _LONGEST_PAUSE_S))

    @property
    def overtaker(self) -> str:
        """The name of the step that overtook this one, or "". Used in a warning.

        When one branch of a `gather` fails, the others keep running. A step in such a branch is
        overtaken if the method then calls another step without waiting for it.
        """
        loop: Any = self.future.get_loop()
        is_possible = loop.has_had_orphans and not self.is_before_undo
        return loop.overtaker_of(self.task) if is_possible else ""

    def skips(self, callee: Callee) -> bool:
        """Return whether a callee or its whole run is `exempt`."""
        return callee in self.exempt or callee.run in self.exempt

    def prepare_call(self) -> None:
        """Restore the arguments, which an earlier attempt may have mutated.

        Call this before each attempt of a step that allows more than one.
        """
        call = self.call
        if self.target.is_remote or not isinstance(call, partial):
            return
        if self.first_arguments is None:
            self.first_arguments = FirstArguments(call)
        else:
            self.call = self.first_arguments.restore(call)

    def note_losses(self, lost: Unfinished, notes_start: bool) -> None:
        """Handle a replay's finding that hosts died while this step was running.

        The step itself may be killing them, for example by exhausting their memory, but so may any
        concurrent step. After a few losses, each step therefore backs off for a different time. The
        steps then run separately, and the harmless ones can finish. After `MAX_LOSSES`, the step
        fails.
        """
        self.resuming = self.begun + 1
        if self.target.is_remote:  # its work cannot have killed the host
            return
        self.notes_start = notes_start
        if lost.deaths >= MAX_LOSSES:
            self.call = _give_up
            self.options = StepOptions()  # with one attempt, so that the error is final
        elif lost.deaths >= _LOSSES_BEFORE_BACKOFF:
            # The jitter is deterministic because every replay must compute the same time.
            jitter = crc32(ascii((self.key, lost.deaths, lost.time_ms)).encode())
            base_ms = _LOSS_DELAY_MS + jitter % _LOSS_JITTER_MS
            doublings = lost.deaths - _LOSSES_BEFORE_BACKOFF
            self.due_ms = lost.time_ms + (base_ms << doublings)


@dataclass(slots=True, eq=False)
class Attempt:
    """One execution of a step.

    Fields typed as `Any` hold objects from higher layers, which this module cannot import.
    """

    step: Step
    number: int = 0
    """The attempt number, starting at 1, or 0 if the run no longer exists."""

    # The host sets these when it starts the attempt.
    actor: Any = None
    run_id: str = ""
    began: float = 0.0
    permit: str = ""
    """The name of the permit that the host holds for the attempt, if the step has a limit."""
    refusal: Entry | None = None
    """The attempt's outcome if the limit does not allow it to start."""
    follows_process: bool = False
    """Whether the attempt runs in the host but must first wait for earlier work.

    It waits for detached attempts' processes to exit or, for an undo step, for the callees in
    `awaited`.
    """
    is_following: bool = False
    """Whether the attempt is currently in the wait described by `follows_process`."""

    # The runtime sets these while it calls the function.
    task: Any = None
    context: Any = None
    """The attempt's `StepContext`."""
    watch: Any = None
    """The watch from `step_changes` that must check the attempt's outcome, if any."""
    span: Any = None
    """An `OpenSpan`, if its run is traced."""
    is_called: bool = False
    """Whether the function or coroutine has started."""
    is_ray_task: bool = False
    keys: StepKeys = field(default_factory=StepKeys)
    """The idempotency keys assigned to the attempt's calls."""
    failed_children: Any = None
    """A `FailedChildren`, once the attempt has found a failed run or a refusal."""
    result: Any = None
    """A `FreshValue`, if the result was stored as a large value."""
    retry_after_ms: int | None = None
    """See `StepContext.retry_after`."""

    # Progress: output and step checkpoints.
    last_progress: float = 0.0
    """When the attempt last reported progress, for `silence_s`."""
    reports: int = -1
    """Increases with each report. For a detached attempt, see `AttemptRecord.reports`."""
    on_saved: Callable[[], None] | None = None
    """Set while the attempt waits for a checkpoint to commit; see `note_saved`."""

    # Termination. An attempt is *stopped* when it is cancelled, times out or is restarted.
    is_over: bool = False
    """Whether the outcome has arrived or is no longer needed."""
    is_replaced: bool = False
    """Whether another attempt replaces this one even though it did not fail."""
    is_erased: bool = False
    """Whether the actor was erased, so the attempt must not store any more data."""
    has_noticed: bool = False
    """Whether stopping the attempt may have cut its work short, so it counts as cancelled.

    This is true if its coroutine or Ray task was interrupted, or if its function observed the stop,
    for example through `is_cancelled` or `TurnCancelled`.
    """
    is_cleaned_up: bool = False
    """Whether an error or the run's cancellation stopped the attempt.

    The run's next steps may undo its work, so they wait for it to end (rule "cleanup waits").
    """
    is_abandoned: bool = False
    """Whether the attempt is still running `grace_s` after it was stopped."""
    overtaker: str = ""
    """The name of a step that started after this attempt was stopped but before it ended."""
    has_late_thread: bool = False
    """Whether a thread started by the cancelled coroutine still returned a result."""
    is_left: bool = False
    """Whether the host is leaving mid-attempt; see `journal.LEFT`. Detached attempts continue."""
    is_noted: bool = False
    """Whether the host, while stopping, wrote the result to the journal as a late result."""

    # For a detached attempt.
    is_detached: bool = False
    is_adopted: bool = False
    """Whether the attempt was started before the run's last replay, possibly by another host."""
    is_gone: bool = False
    """Whether the process has exited."""
    observed: float = inf
    """When the host last saw in the store that the attempt was running."""
    output_bytes: int = 0
    """The size of the output that the process sent directly to the store."""
    drain_ms: float | None = None
    """When the node will be removed, if it is being drained."""
    pause_ms: int = 0
    """The minimum delay before the next attempt, if the process died."""
    reported_waits: Any = None
    """A `ReportedWaits`, once it has waited for actors."""
    on_callee: Callable[[Callee], None] | None = None
    """Reports a new callee to the store. Set only in the attempt's own process."""

    # For the rule "undo waits".
    callees: Callees = field(default_factory=dict)
    foreign_callees: ForeignCallees = field(default_factory=dict)
    has_had_callees: bool = False
    awaited: Sequence[Callees] = ()
    """For an undo: the callees of the run's earlier attempts."""
    watched: WatchedWork | None = None
    """For an undo: the work that it waits for while that work is busy."""
    busy: Callees = field(default_factory=dict)
    """For an undo: the part of `awaited` that holds the `watched` callee that is busy now."""
    unawaited: Sequence[ForeignCallees] = ()
    """For an undo: the `foreign_callees` of the run's earlier attempts."""
    passed_runs: frozenset[Callee] = frozenset()
    """For an undo that may have to wait: the runs in its arguments."""
    advice: str = ""
    """For an undo: how to end its wait for the `awaited_callee`, for the run's status."""
    has_waited: bool = False
    """For an undo: whether it has finished waiting for stopped attempts."""
    detached_callees: DetachedCallees | None = None
    """For an undo that follows detached steps: those steps' callees."""
    reads_callees: bool = False
    """For an undo: whether the detached processes have exited, so the store knows all callees."""

    @property
    def awaited_callee(self) -> Callee | None:
        """The first callee that this undo is still waiting for. Thread-safe."""
        callees = (each for callees in self.awaited for each in callees.copy().values())
        return next((each for each in callees if not self.step.skips(each)), None)

    @property
    def watches(self) -> bool:
        """Whether this undo must check the `watched` work. A cancellation is meant to end it."""
        return not (self.watched is None or self.watched.is_empty or self.step.cancels_run)

    def is_released_by(self, undo: Attempt) -> bool:
        """Return whether this attempt only waits for runs that the undo is meant to end."""
        callees = self.callees.copy().values()
        if not callees or not all(map(undo.step.skips, callees)) or self.context is None:
            return False
        return bool(self.context._awaited_runs())  # noqa: SLF001 - internal API

    @property
    def method(self) -> str:
        """The name of the attempt's step."""
        return self.step.target.name

    def note_saved(self) -> None:
        """Notify the attempt that its checkpoint has been committed."""
        on_saved = self.on_saved
        self.on_saved = None
        if on_saved is not None:
            on_saved()


class Event(NamedTuple):
    """An attempt's report for its run's next activation. The entry has no timestamp yet."""

    entry: Entry
    attempt: Attempt


def tag_of_step(seed: str, key: str, redone: int) -> str:
    """Compute `Step.tag`. A step redone by a retry gets a new tag, and therefore new keys."""
    return tag_of(f"{seed} {key} {redone}")


def error_entry(step: Step, error: BaseException, text: str = "", is_final: bool = False) -> Entry:
    """Return the journal entry for a failed attempt.

    The last attempt produces an `ERROR`, which the method receives. Earlier ones produce a
    `FAILED_ATTEMPT`, which carries the error as its payload only until `retry_on` has seen it; see
    `apply_retry_on`.
    """
    text = text or format_error(error)
    error_type = type(error).__name__ if active_api() else ""
    used_attempts = step.failures - step.restarts + 1
    if is_final or used_attempts >= step.options.attempts:
        return Entry(ERROR, step.key, pack_raised(error), error=text, error_type=error_type)
    payload = b"" if step.options.retry_on is None else pack_raised(error)
    return Entry(FAILED_ATTEMPT, step.key, payload, error=text, error_type=error_type)


def apply_retry_on(step: Step, entry: Entry, error: BaseException | None = None) -> Entry:
    """Apply `retry_on` to an `error_entry`, turning it into an `ERROR` if it is not retried.

    `error` defaults to the one in the entry's payload. Other entries are returned unchanged.

    This runs user code, which the host itself must not do. For errors that the host creates, such
    as `TimedOut`, it is therefore called only during the activation.
    """
    if entry.kind != FAILED_ATTEMPT or step.options.retry_on is None:
        return entry
    if error is None and (error := raised_here(entry.payload)) is None:
        return entry
    # `retry_on` is not called during replay, so it must not consume the run's random numbers.
    refusal = Context().run(no_retry_reason, step.options.retry_on, error)
    if refusal is None:
        return entry._replace(payload=b"")
    return entry._replace(kind=ERROR, error=entry.error + refusal)


def late_entry(outcome: Entry) -> Entry:
    """Return the note that records a stopped attempt's outcome.

    The method does not receive it, but a retry of the run can use a result (rule "late outcomes").
    """
    if outcome.kind == RESULT:
        return outcome._replace(kind=LATE)
    return Entry(LATE, error=outcome.error, time_ms=outcome.time_ms)


def _give_up() -> None:
    raise HostCrashed(f"the step was given up: {MAX_LOSSES} hosts in a row ended while it ran")
