"""`check_runs` and its result types."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, cast

from paxos_ray.client.progress import display
from paxos_ray.durable.actors import Actors
from paxos_ray.durable.checking.dry_runs import DryRuns
from paxos_ray.durable.checking.stored_runs import StoredCall, StoredRun, StoredRuns, stored_calls
from paxos_ray.durable.code.migrations import GivenMigrations
from paxos_ray.durable.data.deployment_fields import Deployed, group_arguments
from paxos_ray.durable.deploy.plans import DeployRequest, planned
from paxos_ray.durable.host.turns.failures import not_a_workflow
from paxos_ray.durable.host.turns.turn_results import RunUpdate
from paxos_ray.durable.island_actors import Migrations
from paxos_ray.durable.source.options import Source
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.durable.workflows.reports import RunStatus
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.schema.keys import ActorKey, decode_key
from paxos_ray.machines.actors.schema.run_rows import ENDED, FAILED, STATES, RunState
from paxos_ray.machines.values.checks import Duration, flag, seconds
from paxos_ray.system.process_changes import Hold
from paxos_ray.wire.errors import InvalidArgument

REPLAY_TIMEOUT_S: Final = 60.0
"""The default timeout for one replay."""

MAX_READS: Final = 5
"""How many times to read a run that keeps changing during its replay."""

_OPEN: Final = [state for state in STATES if state not in ENDED]
_PAGE_RUNS: Final = 500

_MIGRATION_MAKES_CALLS: Final = (
    "a migration changes an object or calls an actor, which a check must not do. Let it send a "
    "message instead"
)
_KEEPS_CHANGING: Final = "it continues as new faster than it can be read. Check again"


@dataclass(frozen=True, slots=True)
class CallProblem:
    """A stored call that would fail with the new code.

    The call is a message unless `timer` or `signal` is set.

    Attributes:
        key: The key of the actor that would receive the call.
        method: The method to be called. For a signal, the workflow method of the receiving run.
        timer: The name of the timer or schedule, if the call comes from one.
        error: Why the call would fail.
        signal: The name of the signal, if the call is a signal to a run.
    """

    key: ActorKey
    method: str
    timer: str | None
    error: str
    signal: str | None = None


@dataclass(slots=True)
class RunCheck:
    """The result of `check_runs`. Runs are listed newest first."""

    checked: int = 0
    """The number of runs that were checked."""

    problems: list[RunStatus] = field(default_factory=list)
    """The checked runs that could not continue, with their predicted `state` and `error`.

    * `"paused"`: the code does not match the run's journal, or its migration raises.
    * `"failed"`: the method raises at the run's current position, or does not accept a queued run's
      arguments.
    * `"cancelled"`: a migration deletes the run's actor.

    To let such a run finish on its current code, call `Run.pin`. A run that is already pinned is
    replayed with its own code and this process's installed packages.
    """

    unchecked: list[RunStatus] = field(default_factory=list)
    """The runs that could not be checked, each with the reason as its `error`."""

    calls: list[CallProblem] = field(default_factory=list)
    """The stored calls that would fail.

    These are timers, schedules and messages whose method no longer exists or does not accept their
    arguments, and pending signals whose fields do not match.
    """

    @property
    def has_passed(self) -> bool:
        """Whether every run was checked and no run or call has a problem."""
        return not (self.problems or self.unchecked or self.calls)


def check_runs(
    actors: Actors[Any],
    cls: Any,
    *,
    source: bool | Source | None = None,
    args: Sequence[Any] = (),
    kwargs: Mapping[str, Any] | None = None,
    auto_create: bool = True,
    migrate: Migrations | None = None,
    correction: bool = False,
    downgrade: bool = False,
    state_bytes: int | None = None,
    timeout_s: Duration | None = None,
    progress: bool | None = None,
) -> RunCheck:
    """Check whether a group's open runs could continue with a new class.

    Replays each open run with the new class, without deploying it. Pass the same class and options
    that you would pass to `Island.actors`. This function blocks, so call it through
    `asyncio.to_thread` from a coroutine.

    Each run is checked as of the moment it is read, and the old code may advance it before you
    deploy. Run the check right before deploying, and use `patched` even if no run has reached the
    changed code yet.

    Args:
        actors: The group to check, from `island.actors(name)`.
        cls: The new class.
        source: Whether the class would be deployed from source, or a `Source` that selects the
            files. By default, uses source if the group already does or if `cls` cannot be pickled.
        args: Positional arguments for the constructor.
        kwargs: Keyword arguments for the constructor.
        auto_create: Whether an actor's first call would create it. Defaults to True.
        migrate: A migration function, a list of them, or a dict of them by name.
        correction: Whether a changed function replaces the migration with the same name. Defaults
            to False.
        downgrade: Whether `cls` would be deployed even if newer code has replaced it. Defaults to
            False.
        state_bytes: The maximum size of an actor's pickled state, in bytes. Defaults to the group's
            current setting.
        timeout_s: Maximum time for one replay, in seconds. Defaults to 60 or the group's
            `turn_timeout_s`, whichever is less.
        progress: Whether to show progress on stderr. By default, shows it on a terminal.

    Returns:
        The runs that could not continue or be checked, and the calls that would fail.

    Raises:
        TimedOut: A replay took longer than `timeout_s`. The message names the run and the line. The
            replay's thread cannot be stopped and keeps running.
        InvalidClass: A workflow method was about to use the network or start a process.
        PaxosError: Any error that `Island.actors` raises.

    #### Side effects

    The check only reads from the island and needs no host. It runs no steps, sends no messages and
    sets no timers. However, migrations and the code between steps do run in this process. Their
    libraries must be installed here, and their effects on files or other systems are real.

    A migration can read objects. If it changes one or calls an actor, the call is rejected and the
    run is listed as `unchecked`. If the check detects that a workflow method is about to use the
    network or start a process, it raises `InvalidClass` before that happens. Only the beginning of
    a long run is monitored for such effects.

    #### Which runs are checked

    Paused runs are included. A run that is queued because of `max_runs` is executed up to its first
    wait, with `is_replaying` false. Failed runs are skipped: they never pause, and a retry that
    does not match the code fails immediately and can be repeated.

    #### Stored calls

    The check loads the arguments of all timers, schedules, pending messages and runs that are
    waiting for their actors, and compares them with the new signatures. A timer with an
    incompatible call is not reported if a migration cancels or replaces it.
    """
    if not isinstance(actors, Actors):
        raise InvalidArgument(f"check_runs takes a group, from island.actors(name), not {actors!r}")
    args = group_arguments(args, kwargs, auto_create)
    limit_s = None if timeout_s is None else seconds("timeout_s", timeout_s)
    if limit_s == 0:
        raise InvalidArgument("timeout_s must be greater than 0: pass math.inf for no limit")
    downgrade = flag("downgrade", downgrade)
    migrations = GivenMigrations.checked(migrate, flag("correction", correction), downgrade)
    settings = {"state_bytes": state_bytes}
    wanted = DeployRequest(
        cls,
        args,
        kwargs or {},
        migrations,
        downgrade,
        adopt_environment=False,
        settings=settings,
        source=source,
    )
    client = actors._client  # noqa: SLF001 - internal to this package
    return check_deployment(actors, planned(client, actors.name, wanted), limit_s, progress)


def check_deployment(
    actors: Actors[Any], deployment: Deployed, limit_s: float | None, progress: bool | None
) -> RunCheck:
    """Return the result of `check_runs` for a planned deployment."""
    client = actors._client  # noqa: SLF001 - internal to this package
    if limit_s is None:
        limit_s = min(REPLAY_TIMEOUT_S, deployment.get("turn_timeout_s", REPLAY_TIMEOUT_S))
    with Hold(), closing(DryRuns(client, actors.name, deployment, limit_s)) as dry_runs:
        return Checker(actors, dry_runs).check_all(progress)


class Checker:
    """Checks a group's runs and stored calls, and collects the problems in `result`."""

    def __init__(self, actors: Actors[Any], dry_runs: DryRuns) -> None:
        self._actors = actors
        self._dry_runs = dry_runs
        self._ask = actors._ask  # noqa: SLF001 - internal to this package
        self._stored = StoredRuns(actors._client, self._ask)  # noqa: SLF001
        self.result = RunCheck()
        self._failing: dict[tuple[str, str], CallProblem] = {}  # messages, by key and ID
        self._signals: dict[tuple[str, str], list[CallProblem]] = {}  # keyed by key and run

    def check_all(self, progress: bool | None) -> RunCheck:
        """Check every open run and stored call."""
        result = self.result
        self.check_calls(stored_calls(self._ask))  # first, since a message can become a run
        counts = self._ask(Store.summary).get("runs", {})
        total = sum(counts.get(state, 0) for state in _OPEN)
        with display(f"runs of {self._actors.name!r}", progress) as show:
            for page in self._actors._run_pages(_OPEN, _PAGE_RUNS) if total else ():  # noqa: SLF001
                for run in self._stored.read(page):
                    self.check_run(run)
                    found = len(result.problems)
                    show(f"{result.checked:,} of {total:,} checked, {found:,} could not continue")
        result.calls = self.failing_calls()
        return result

    def failing_calls(self) -> list[CallProblem]:
        """Return the calls that would fail, except those already reported as runs."""
        return [*self.result.calls, *self._failing.values()]

    def check_calls(self, calls: Iterable[StoredCall]) -> None:
        """Compare these calls with the signatures of their methods."""
        timers = set()
        for call in calls:
            error = self._dry_runs.error_of(call)
            if not error or (call.key, call.timer) in timers:
                continue
            if call.timer:
                timers.add((call.key, call.timer))  # the timer may also have a pending message
                if self._is_withdrawn(call):
                    continue
            problem = CallProblem(decode_key(call.key), call.method, call.timer or None, error)
            if call.signal is not None:
                problem = replace(problem, signal=call.signal)
                self._signals.setdefault((call.key, call.id), []).append(problem)
            elif call.id:
                self._failing[call.key, call.id] = problem
            else:
                self.result.calls.append(problem)

    def _is_withdrawn(self, call: StoredCall) -> bool:
        read_items = partial(self._stored.items_of, call.key)
        return self._dry_runs.withdraws_timer(call, self._stored.actor(call.key), read_items)

    def check_run(self, run: StoredRun) -> None:
        """Replay one run and add the outcome to the result."""
        result = self.result
        status = run.status
        start = self._failing.pop((run.key, status.id), None)
        if not status.is_pinned:
            signals = self._signals.get((run.key, status.id), ())
            result.calls += (replace(each, method=status.method) for each in signals)
        for _ in range(MAX_READS):
            if run.has_ended:  # it finished after it was listed
                return
            refusals = self._dry_runs.client.refusals
            problem = self._problem_of(run, start)
            if (changed := self._stored.changed(run)) is not None:
                run = changed
            elif self._dry_runs.client.refusals > refusals:
                result.unchecked.append(replace(status, error=_MIGRATION_MAKES_CALLS))
                return
            else:
                result.checked += 1
                if problem is not None:
                    state = cast(RunState, problem.state)
                    error = problem.note
                    result.problems.append(
                        replace(status, state=state, error=error, waits_for=None)
                    )
                return
        result.unchecked.append(replace(status, error=_KEEPS_CHANGING))

    def _problem_of(self, run: StoredRun, start: CallProblem | None) -> RunUpdate | None:
        if run.occupies_actor:
            self._stored.complete(run)
            return self._dry_runs.problem_of(run, partial(self._stored.items, run))
        if run.status.is_pinned:  # a retry, which uses its own code if necessary
            return None
        if run.status.method not in self._dry_runs.workflows:
            return RunUpdate(FAILED, not_a_workflow(run.status.method))
        error = start.error if start else ""
        if run.journal.rows:  # a retry, whose message contains options instead of arguments
            arguments = Entry.unpack(run.journal.rows[0]).payload
            error = self._dry_runs.error_of(StoredCall(run.key, run.status.method, arguments, ""))
        return RunUpdate(FAILED, error) if error else None
