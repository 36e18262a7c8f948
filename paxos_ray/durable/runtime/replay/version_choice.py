"""Chooses the code version that replays a run.

A host has its group's *current* code and loads earlier versions on demand. Each version has its own
runner. An ordinary run switches to the current code at its next replay. A *pinned* run keeps the
version recorded in the store until a user asks to *move* it to the current one. The choice is made
only when a run is loaded, and that activation's commit records it.

Switching to the current code is often irreversible. The code may migrate the actor, after which the
earlier code must never read the state (rule "old code reads old states"), or it may pin the run. In
these cases, and for a move, the run first gets a trial replay without side effects. Its version
changes only if the code *fits*, meaning that it can replay the journal (rule "fit comes first").
Otherwise, a run that was being moved keeps its code, and any other run pauses.
"""

from collections.abc import Callable
from contextlib import suppress

from paxos_ray.durable.data.protocol import NO_RESULT
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.failures import not_a_workflow, paused, with_misfit
from paxos_ray.durable.host.turns.turn_results import Outcome, RunUpdate
from paxos_ray.durable.runtime.diagnostics.run_errors import error_of, note_for, pause_or_fail
from paxos_ray.durable.runtime.import_waits import ImportPending
from paxos_ray.durable.runtime.loaded_run import LoadedRun, check_guard
from paxos_ray.durable.runtime.replay.checked_replay import after_migration, check_detached
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.workers import timeout_suspended
from paxos_ray.durable.workflows.journal import Misfit
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.machines.actors.schema.failure_messages import pinned_version
from paxos_ray.machines.actors.schema.run_rows import (
    CANCELLED,
    FAILED,
    NO_VERSION,
    NOTE,
    PAUSED,
    RUNNING,
    RunVersion,
)
from paxos_ray.machines.user_code.applications import turn_imports
from paxos_ray.system import real_time
from paxos_ray.wire.errors import PaxosError


class VersionChoice:
    """Dispatches a run's turns to the runner for the right version.

    Args:
        current: The runner for the host's own code.
        runner_of: Returns an earlier version's runner, or raises `Misfit` if it cannot be loaded.
        activate: Replays a run with the chosen runner and delivers its new events.
        replay: Replays a freshly loaded run's journal without delivering anything new.
    """

    def __init__(
        self,
        current: Runner,
        runner_of: Callable[[int], Runner],
        activate: Callable[[Turn, Runner], Outcome],
        replay: Callable[[Turn, History, LoadedRun], None],
    ) -> None:
        self._current = current
        self._runner_of = runner_of
        self._activate = activate
        self._replay = replay

    def activate(self, turn: Turn) -> Outcome:
        """Activate a run that is not in memory. Replay errors propagate."""
        recorded = NO_VERSION if turn.journal is None else turn.journal.version
        if recorded.is_pinned and not recorded.is_moving:
            if not self._cannot_start_pinned(turn):
                return self._activate_pinned(turn, recorded.version)
            if turn.method not in self._current.code.workflows:
                return Outcome(NO_RESULT, run=RunUpdate(FAILED, not_a_workflow(turn.method)))
        return self._activate_with_current_code(turn, recorded)

    def create_actor(self, turn: Turn, version: int) -> Outcome:
        """Recreate a deleted actor with the given `version`, to retry a pinned run.

        The current code would create a state that the run's version must not read. May raise
        `Misfit`.
        """
        try:
            return _run_once(self._runner_or_wait(turn, version), turn)
        except ImportPending as pending:
            return Outcome(NO_RESULT, note_for(pending))

    def handle_failure(self, turn: Turn) -> Outcome:
        """Run a pinned run's `on_failure` handler with that run's code, if possible.

        The code must still be able to load the actor. If newer code changed the actor instead, the
        run could no longer be retried with its own code.
        """
        version = pinned_version(self._current.id, turn.message_id)
        if version not in (0, self._current.version):
            # The store keeps the code only as long as the run, which may have been deleted.
            with suppress(Misfit, PaxosError):
                try:
                    return _run_once(self._pinned_runner(turn, version), turn)
                except ImportPending as pending:
                    return Outcome(NO_RESULT, note_for(pending))
        return self._current.run(turn)

    # -- runs that keep their version -----------------------------------------------------------

    def _activate_pinned(self, turn: Turn, version: int) -> Outcome:
        runner = self._pinned_runner(turn, version)
        if runner.needs_migration(turn.actor):
            return _migrate(turn, runner)
        return self._activate(turn, runner)

    def _cannot_start_pinned(self, turn: Turn) -> bool:
        """Return whether a pinned run has not started and its code can no longer load the actor.

        This happens to a failure handler that is a workflow, because it inherits the failed run's
        version. It then uses the current code, as a plain handler does.
        """
        assert turn.journal is not None
        has_begun = turn.journal.total > 1  # the first entry is its start
        if has_begun:
            return False
        try:
            self._pinned_runner(turn, turn.journal.version.version)
        except Misfit as misfit:
            return not isinstance(misfit, ImportPending)
        return False

    def _pinned_runner(self, turn: Turn, version: int) -> Runner:
        """Return a version's runner, or raise `Misfit` if it cannot run the turn's actor.

        That is the case if the code cannot be loaded, files that it imports have changed, or newer
        code has written the actor's state.
        """
        runner = self._runner_or_wait(turn, version)
        if guard := runner.code.import_guard():
            check_guard(guard, reads_files=True)
        # An actor's `version` is the generation of the code that wrote its state.
        if turn.actor.version > runner.code.generation:  # rule "old code reads old states"
            raise Misfit(
                f"it is pinned to version {version}, but newer code has changed its actor. Deploy "
                "code that fits its journal, and retry it"
            )
        return runner

    def _runner_or_wait(self, turn: Turn, version: int) -> Runner:
        """Return a version's runner.

        If its application cannot be imported yet, marks the turn so that the host retries it later
        (see `import_waits`) and raises `ImportPending`.
        """
        try:
            return self._runner(turn, version)
        except ImportPending as pending:
            turn_imports.failure = note_for(pending)
            raise

    def _runner(self, turn: Turn, version: int) -> Runner:
        if version == self._current.version:
            return self._current
        with timeout_suspended(turn):  # loading code does not count toward the turn's timeout
            return self._runner_of(version)

    # -- runs that switch to the current version ------------------------------------------------

    def _activate_with_current_code(self, turn: Turn, recorded: RunVersion) -> Outcome:
        runner = self._current
        # The migration takes effect only if its outcome is returned and thus committed.
        migration = _migrate(turn, runner) if runner.needs_migration(turn.actor) else None
        is_new_code = recorded.version not in (0, runner.version)  # 0 means none is recorded
        will_be_pinned = turn.method in runner.code.pinned
        needs_trial = recorded.is_moving or migration is not None or will_be_pinned
        obstacle = self._try_current_code(turn, migration) if is_new_code and needs_trial else None
        if obstacle is not None:
            if recorded.is_moving:
                return self._refuse_move(turn, obstacle.note)
            # Compatible code may still fail the run, but that only prevents a move.
            if obstacle.state == PAUSED:
                return pause_or_fail(turn, obstacle.note)
        outcome = migration or self._activate(turn, runner)
        if (recorded.version or will_be_pinned) and outcome.run and outcome.run.state != PAUSED:
            return _with_version(outcome, RunVersion(runner.version, will_be_pinned))
        return with_misfit(turn, outcome) if recorded.is_moving else outcome

    def _try_current_code(self, turn: Turn, migration: Outcome | None) -> RunUpdate | None:
        """Do a trial replay of a run, with its actor as `migration` would leave it.

        Returns None if the run could continue, or else the update that would result.
        """
        runner = self._current
        if migration is not None:
            has_succeeded = migration.run is not None and migration.run.is_put_off
            if not has_succeeded:
                return migration.run
            runner = after_migration(runner, migration)
        assert turn.journal is not None
        history = History(turn.journal.rows)
        try:
            error = self._replay_on_trial(turn, history, runner)
        except BaseException as misfit:  # noqa: BLE001 - a replay can raise anything
            return RunUpdate(PAUSED, note_for(misfit))
        finally:
            turn.timed_from = real_time.monotonic()  # the real replay gets a fresh timeout
        return None if error is None else RunUpdate(FAILED, f"the code raises {note_for(error)}")

    def _replay_on_trial(
        self, turn: Turn, history: History, runner: Runner
    ) -> BaseException | None:
        """Return the exception that the method fails with, if any. Raise on incompatible code."""
        assert turn.journal is not None
        recorded = turn.journal.version
        start = history.entries[0]
        loaded = LoadedRun(runner, turn, start)
        with loaded.active(turn):
            try:
                self._replay(turn, history, loaded)
                if loaded.execution.main is None:  # not started yet, so only check the arguments
                    loaded.workflow.call(start).close()
                if recorded.is_pinned:
                    check_detached(
                        history, lambda: self._runner(turn, recorded.version).code, loaded
                    )
                return error_of(loaded.execution.main)
            finally:
                loaded.execution.unwind()

    def _refuse_move(self, turn: Turn, misfit: str) -> Outcome:
        """Return the outcome for a move to incompatible code, recording the reason."""
        assert turn.journal is not None
        if turn.journal.version.is_pinned:
            try:
                outcome = self._activate_pinned(turn, turn.journal.version.version)
            except BaseException as error:  # noqa: BLE001 - the turn must always finish
                outcome = pause_or_fail(turn, f"{note_for(error)}. With the current code, {misfit}")
        elif turn.journal.state == RUNNING:  # the run has work to do now, and no other code
            outcome = paused(misfit)
        else:  # the run is waiting, and compatible code may be deployed before it wakes up
            outcome = Outcome(NO_RESULT, run=RunUpdate(NOTE, is_put_off=True))
        return _with_version(outcome, RunVersion(misfit=misfit))


def _migrate(turn: Turn, runner: Runner) -> Outcome:
    """Migrate a run's actor, and defer the activation until the new state is stored.

    A migration may be nondeterministic, so replays must not repeat it.
    """
    outcome = runner.run(turn)
    turn.instance = None
    if outcome.error is not None:
        return paused(outcome.error)
    if outcome.state == b"":
        return outcome._replace(run=RunUpdate(CANCELLED, "a migration has deleted its actor"))
    return outcome._replace(run=RunUpdate(RUNNING, is_put_off=True))


def _run_once(runner: Runner, turn: Turn) -> Outcome:
    """Run a plain turn with any version's runner.

    The actor is loaded for the turn and dropped afterward, because an actor in memory is tied to
    one version's classes and collections.
    """
    turn.instance = None
    outcome = runner.run(turn)
    turn.instance = None
    return outcome


def _with_version(outcome: Outcome, version: RunVersion) -> Outcome:
    assert outcome.run is not None
    return outcome._replace(run=outcome.run._replace(version=version))
