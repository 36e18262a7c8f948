"""`check_runs`, and its result."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, cast

from paxos_ray.client.progress import display
from paxos_ray.durable.actors import Actors
from paxos_ray.durable.checking.dry_runs import DryRuns
from paxos_ray.durable.checking.stored_runs import StoredRun, StoredRuns
from paxos_ray.durable.code.migrations import Given
from paxos_ray.durable.deploy.deploying import Wanted, planned
from paxos_ray.durable.host.runs import not_a_workflow
from paxos_ray.durable.host.slots import RunUpdate
from paxos_ray.durable.island_actors import Migrations
from paxos_ray.durable.workflows.reports import RunStatus
from paxos_ray.machines.actors.run_rows import ENDED, FAILED, STATES, RunState
from paxos_ray.machines.values.checks import Duration, flag, seconds
from paxos_ray.wire.errors import InvalidArgument

REPLAY_TIMEOUT_S: Final = 60.0
"""How long one replay may take, by default."""

MAX_READS: Final = 5
"""How often a run is read that changes during each replay."""

_OPEN: Final = [state for state in STATES if state not in ENDED]
_PAGE_RUNS: Final = 500

_HAS_CALLS: Final = (
    "a migration changes an object or calls an actor, which a check must not do. Let it send a "
    "message instead"
)
_KEEPS_CHANGING: Final = "it continues as new faster than it can be read. Check again"


@dataclass(slots=True)
class RunCheck:
    """The result of `check_runs`. Both lists have the latest run first."""

    checked: int = 0
    """The number of runs that were checked."""

    problems: list[RunStatus] = field(default_factory=list)
    """Those of them that could not go on, each with the `state` and the `error` that it would get.
    A run is `"paused"` if the code does not fit its journal, or its migration raises. It has
    `"failed"` if the method raises where the run now stands, and is `"cancelled"` if a migration
    deletes its actor."""

    unchecked: list[RunStatus] = field(default_factory=list)
    """The runs that could not be checked, each with the reason as its `error`."""

    @property
    def has_passed(self) -> bool:
        """Whether all runs were checked, and none has a problem."""
        return not (self.problems or self.unchecked)


def check_runs(
    actors: Actors[Any],
    cls: Any,
    *,
    args: Sequence[Any] = (),
    kwargs: Mapping[str, Any] | None = None,
    migrate: Migrations | None = None,
    correction: bool = False,
    downgrade: bool = False,
    state_bytes: int | None = None,
    timeout_s: Duration | None = None,
    progress: bool | None = None,
) -> RunCheck:
    """Replay the open runs of a group with a new class, and list those that could not go on if it
    were deployed. Pass the class and the options that you would pass to `Island.actors`.

    This only reads from the island, and needs no host. No step runs, no message is sent, and no
    timer is set. But migrations and the code between steps do run, in this process. So they need
    their libraries here, and whatever they do to files or other systems is really done. A migration
    can read objects. If it changes one, or calls an actor, that is refused, and its run is
    `unchecked`.

    Each run is checked as it stands when it is read, and the old code may take it further before
    you deploy. Paused runs are checked, too. Of a run that waits for its actor, only the method is
    looked up. One that waits for `max_runs` is taken up to its first wait, and `is_replaying` is
    false meanwhile. Failed runs are left out: they never pause, and a retry that does not fit the
    code fails at once, and can be repeated.

    So check right before you deploy, and use `patched` even if no run has reached the changed part
    yet. The methods of timers and schedules are not checked.

    If one replay takes more than `timeout_s` seconds, this raises `TimedOut` with the run and the
    line. That thread cannot be stopped, and runs on. The default is a minute, or the group's
    `turn_timeout_s` if that is less. `progress` is as for `Actors.scale`.

    It blocks, so a coroutine should call it with `asyncio.to_thread`. Raises the errors of
    `Island.actors`."""
    if not isinstance(actors, Actors):
        raise InvalidArgument(f"check_runs takes a group, from island.actors(name), not {actors!r}")
    if not isinstance(args, list | tuple) or not isinstance(kwargs or {}, Mapping):
        raise InvalidArgument("args must be a tuple or a list, and kwargs a dict")
    limit_s = None if timeout_s is None else seconds("timeout_s", timeout_s)
    if limit_s == 0:
        raise InvalidArgument("timeout_s must be above 0: pass math.inf for no limit")
    downgrade = flag("downgrade", downgrade)
    migrations = Given.checked(migrate, flag("correction", correction), downgrade)
    settings = {"state_bytes": state_bytes}
    wanted = Wanted(
        cls, args, kwargs or {}, migrations, downgrade, adopt_environment=False, settings=settings
    )
    client = actors._client  # noqa: SLF001 - of this package
    deployment = planned(client, actors.name, wanted)
    if limit_s is None:
        limit_s = min(REPLAY_TIMEOUT_S, deployment.get("turn_timeout_s", REPLAY_TIMEOUT_S))
    with closing(DryRuns(client, actors.name, deployment, limit_s)) as dry_runs:
        return _Checker(actors, dry_runs).check_all(progress)


class _Checker:
    def __init__(self, actors: Actors[Any], dry_runs: DryRuns) -> None:
        self._actors = actors
        self._dry_runs = dry_runs
        self._ask = actors._read  # noqa: SLF001 - of this package
        self._stored = StoredRuns(self._ask)
        self._result = RunCheck()

    def check_all(self, progress: bool | None) -> RunCheck:
        result = self._result
        counts = self._ask("summary").get("runs", {})
        total = sum(counts.get(state, 0) for state in _OPEN)
        with display(f"runs of {self._actors.name!r}", progress) as show:
            for page in self._pages() if total else ():
                for run in self._stored.read(page):
                    self._check(run)
                    found = len(result.problems)
                    show(f"{result.checked:,} of {total:,} checked, {found:,} could not go on")
        return result

    def _pages(self) -> Iterator[list[RunStatus]]:
        """A run keeps its number, so none is missed that changes its state meanwhile."""
        last = None
        while page := self._actors.runs(_OPEN, after=last, limit=_PAGE_RUNS):
            yield page
            last = page[-1]

    def _check(self, run: StoredRun) -> None:
        result = self._result
        status = run.status
        for _ in range(MAX_READS):
            if run.has_ended:  # since it was listed
                return
            refusals = self._dry_runs.client.refusals
            problem = self._problem_of(run)
            if (changed := self._stored.changed(run)) is not None:
                run = changed
            elif self._dry_runs.client.refusals > refusals:
                result.unchecked.append(replace(status, error=_HAS_CALLS))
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

    def _problem_of(self, run: StoredRun) -> RunUpdate | None:
        if run.occupies_actor:
            self._stored.complete(run)
            return self._dry_runs.problem_of(run, partial(self._stored.items, run))
        if run.status.method not in self._dry_runs.workflows:
            return RunUpdate(FAILED, not_a_workflow(run.status.method))
        return None
