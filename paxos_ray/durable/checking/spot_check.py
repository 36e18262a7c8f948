"""Replays a sample of waiting runs with code that is already deployed, and logs what will break.

A host replays a run only when it wakes up, which can be days after an incompatible edit. Unlike
`check_runs`, this check runs unasked inside a live program. For that reason, its work is bounded,
it stops at the end of each journal, and it skips pinned runs, which would import earlier versions
of the program.
"""

from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import replace
from itertools import chain, islice, takewhile, zip_longest
from typing import Any, Final, override

from paxos_ray.client.client import Client
from paxos_ray.durable.actors import Actors
from paxos_ray.durable.checking.api import CallProblem, Checker, RunCheck
from paxos_ray.durable.checking.dry_runs import DryActivations, DryNotices, DryRuns
from paxos_ray.durable.checking.stored_runs import StoredRuns, stored_calls
from paxos_ray.durable.data.deployment_fields import Deployed
from paxos_ray.durable.data.protocol import NO_RESULT
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import Outcome, RunUpdate
from paxos_ray.durable.runtime.diagnostics.run_errors import error_of, note_for
from paxos_ray.durable.runtime.loaded_run import LoadedRun
from paxos_ray.durable.runtime.replay.checked_replay import CheckedReplay
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.durable.workflows.reports import RunStatus
from paxos_ray.machines.actors.schema.run_rows import FAILED, NOTE
from paxos_ray.machines.values.reprs import escaped
from paxos_ray.retry import Deadline
from paxos_ray.system.logs import log
from paxos_ray.system.process_changes import Hold

MAX_LISTED_RUNS: Final = 5_000
MAX_REPLAYS: Final = 100
MAX_CALLS: Final = 1_000

TIME_BUDGET_S = 10.0
"""No replay starts after this time. It is also the timeout of a single replay."""

_PAGE_RUNS: Final = 200
_MAX_EXAMPLES: Final = 3
_MAX_ERROR_LENGTH: Final = 500
_VERBS: Final = {"paused": "pause", "failed": "fail"}  # a migration cancels runs on purpose


class _ReplayOnly(DryActivations):
    @override
    def _replay_journal(self, turn: Turn, history: History, loaded: LoadedRun) -> None:
        replay = CheckedReplay(turn, history, loaded, self._runner_of, self.needs_import)
        replay.complete(now_ms=None)  # `is_replaying` stays true

    @override
    def _activate(self, turn: Turn, runner: Runner) -> Outcome:
        self._replay(turn, runner)
        error = error_of(turn.instance.loaded.execution.main)
        update = RunUpdate(NOTE) if error is None else RunUpdate(FAILED, note_for(error))
        return Outcome(NO_RESULT, run=update)


class _Silent(DryNotices):
    @override
    def warn(self, text: str) -> None:
        """Do nothing, because the hosts in this process log the same warnings."""


class _EffectPrevented(BaseException):
    """Unwinds a workflow that was about to use the network or start a process."""


class _BackgroundRuns(DryRuns):
    activations_class = _ReplayOnly
    notices_class = _Silent

    @override
    def _prevent_effect(self) -> None:
        raise _EffectPrevented  # a blocked thread could hold one of the program's locks forever


def spot_check(client: Client, group: str, deployment: Deployed, has_older_runs: bool) -> None:
    """Warn about waiting runs and stored calls that do not fit the group's current `deployment`.

    Raises:
        TimedOut: A replay did not finish in time.
        InvalidClass: A workflow was about to cause a side effect outside a step.
    """
    actors: Actors[Any] = Actors(client, group)
    ask = actors._ask  # noqa: SLF001 - internal to this package
    sample = _sample(actors, deployment["version"]) if has_older_runs else []
    with Hold(), closing(_BackgroundRuns(client, group, deployment, TIME_BUDGET_S)) as dry_runs:
        checker = Checker(actors, dry_runs)
        deadline = Deadline(TIME_BUDGET_S)

        def may_continue(_: object) -> bool:
            return not (deadline.expired or client.closed)

        try:
            for run in takewhile(may_continue, StoredRuns(client, ask).read(sample)):
                checker.check_run(run)
            checker.check_calls(takewhile(may_continue, islice(stored_calls(ask), MAX_CALLS)))
        finally:
            if not client.closed:  # shutting down can make a replay fail
                _warn_about_runs(group, checker.result)
                _warn_about_calls(group, checker.failing_calls())


def _sample(actors: Actors[Any], version: int) -> list[RunStatus]:
    """Choose waiting runs that last ran with different code.

    Runs at the same point in a workflow tend to break together, so the sample covers as many
    workflows and points as possible.
    """
    workflows: dict[str, dict[tuple[int | None, int], list[RunStatus]]] = {}
    pages = actors._run_pages(["waiting"], _PAGE_RUNS)  # noqa: SLF001 - internal to this package
    for run in islice(chain.from_iterable(pages), MAX_LISTED_RUNS):
        if run.version != version and not run.is_pinned:
            points = workflows.setdefault(run.method, {})
            similar = points.setdefault((run.version, run.steps), [])
            similar.append(replace(run, latest_output=None))  # outputs can be large
    ordered = _interleave(_interleave(points.values()) for points in workflows.values())
    return list(islice(ordered, MAX_REPLAYS))


def _interleave(lists: Iterable[Iterable[RunStatus]]) -> Iterator[RunStatus]:
    return filter(None, chain.from_iterable(zip_longest(*lists)))


def _warn_about_runs(group: str, result: RunCheck) -> None:
    examples = [
        f"the run {run.id!r} of {group}[{run.key!r}].{run.method} would {_VERBS[run.state]}: "
        f"{(run.error or '')[:_MAX_ERROR_LENGTH]}"
        for run in result.problems
        if run.state in _VERBS
    ]
    if examples:
        log.warning(
            "waiting runs of the actors %r cannot resume with the current code (%d of %d checked). "
            "Undo the edit, guard it with patched(), or call run.pin() to let a run finish on its "
            "earlier code (edited database models must be in Source(shared=…)). "
            "paxos_ray.check_runs lists all affected runs.%s",
            group,
            len(examples),
            result.checked,
            _format_examples(examples),
        )


def _warn_about_calls(group: str, calls: list[CallProblem]) -> None:
    examples = []
    for call in calls:
        subject = f"the timer {call.timer!r}" if call.timer else "a message"
        examples.append(f"{subject} for {group}[{call.key!r}]: {call.error[:_MAX_ERROR_LENGTH]}")
    if examples:
        log.warning(
            "timers, schedules or messages of the actors %r will fail with the current code (at "
            "least %d). Keep each method and its parameters until nothing is waiting to call it.%s",
            group,
            len(examples),
            _format_examples(examples),
        )


def _format_examples(examples: list[str]) -> str:
    return "".join(f"\n  {escaped(example)}" for example in examples[:_MAX_EXAMPLES])
